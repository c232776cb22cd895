package node

import (
	"testing"
	"testing/synctest"

	"dfs/internal/api/clientlink"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

// A power cut must not give the inode number in a grant to the directory of another tenant.
func TestGrantAfterPowerCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 1, Groups: 1})
		apply := func(node ids.NodeID, op namespace.Op) {
			lane := c.Router(node).Foreground()
			call, err := lane.Submit(t.Context(), ids.Namespace, op.Encode(), nil, router.SubmitOptions{})
			must(t, err)
			if result, err := call.Wait(t.Context()); err != nil || result.Kind != errs.OK {
				t.Fatalf("%+v: %v, %v", op, result.Kind, err)
			}
		}
		grantForNew := func(node ids.NodeID, name string) clientlink.Grant {
			apply(node, namespace.Create{Parent: ids.RootIno, Name: name, Mode: 0o40755})
			backend := &clientBackend{cluster: &cluster{router: c.Router(node)}}
			grant, err := backend.Confine(t.Context(), clientlink.Grant{}, name)
			must(t, err)
			return grant
		}
		apply(2, namespace.Init{})
		c.Calm(group.First)
		mine := grantForNew(2, "mine")
		c.PowerCycle(group.First)
		if theirs := grantForNew(3, "theirs"); theirs.Root == mine.Root {
			t.Errorf("the grants for %s and %s both have inode %d", mine.Path, theirs.Path, mine.Root)
		}
	})
}
