package router_test

import (
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/ids"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
)

// RT18: a node's write waits until the claim is in the log of the root group, and a power failure keeps the claim.
func TestWriteWaitsForClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const node ids.NodeID = 3
		const root, files ids.Group = 1, 2 // any group can play the root group
		c := routertest.New(t, routertest.Config{
			App: fsmachine.Machine{}, Shards: 1, Groups: 2,
			AdjustRouter: func(cfg *router.Config) { cfg.MustClaim = cfg.Self == node },
		})
		c.Move(files, 1)
		r := c.Router(node)
		call, err := r.Foreground().Submit(t.Context(), 1, filecluster.AppendOp, []byte("x"), plain)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if call.Ready() {
			t.Fatal("the write has not waited for the claim")
		}

		c.Calm(root)
		before := c.Replica(root).Engine.Progress().Version
		r.Claim(t.Context(), c.Replica(root))
		claimed := c.Replica(root).Engine.Progress().Version
		if claimed == before {
			t.Error("the claim has logged nothing")
		}
		c.PowerCycle(root)
		if _, err := c.Replica(root).Engine.TimeOf(claimed); err != nil {
			t.Errorf("the claim after a power failure: %v", err)
		}
		if _, err := call.Wait(t.Context()); err != nil {
			t.Errorf("the write after the claim: %v", err)
		}
	})
}
