package node

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/membership"
)

var lastHost atomic.Int32

// uniqueAddress returns an address that stays free while its node is stopped.
func uniqueAddress() string {
	pid, n := os.Getpid(), lastHost.Add(1)
	return fmt.Sprintf("127.%d.%d.%d:%d", 1+pid>>8%254, pid%256, 1+n%254, 16000+n/254)
}

// A movingCluster is a cluster without mounts that runs in this process.
type movingCluster struct {
	t      *testing.T
	config map[ids.NodeID]*Config
	stops  map[ids.NodeID]func()
	ahead  atomic.Int64 // error of all system clocks, in nanoseconds
}

func newMovingCluster(t *testing.T, size int) *movingCluster {
	t.Parallel()
	return newSerialCluster(t, size)
}

// newSerialCluster is newMovingCluster for a test that must run alone.
func newSerialCluster(t *testing.T, size int) *movingCluster {
	made, err := membership.Init(Config{Data: t.TempDir(), Listen: uniqueAddress(), Shards: 2})
	if err != nil {
		t.Fatal(err)
	}
	c := &movingCluster{t: t, config: map[ids.NodeID]*Config{1: &made.Config}, stops: map[ids.NodeID]func(){}}
	c.start(1)
	for c.awaitSettled(); len(c.config) < size; c.awaitSettled() {
		c.start(c.join())
	}
	return c
}

func (c *movingCluster) join() ids.NodeID {
	resp, err := control.CreateToken.Call(c.t.Context(), c.config[1].Data, control.TokenRequest{Lifetime: time.Hour})
	if err != nil {
		c.t.Fatal(err)
	}
	made, err := membership.Join(c.t.Context(), resp.Token, Config{Data: c.t.TempDir(), Listen: uniqueAddress()})
	if err != nil {
		c.t.Fatal(err)
	}
	c.config[made.Config.ID] = &made.Config
	return made.Config.ID
}

// start runs nodes and waits until they accept commands.
func (c *movingCluster) start(nodes ...ids.NodeID) {
	for _, id := range nodes {
		c.startWith(id, Options{}, nil)
	}
}

// startWith is start for one node. logging may be nil.
func (c *movingCluster) startWith(id ids.NodeID, o Options, logging *slog.HandlerOptions) {
	log := slog.New(slog.NewTextHandler(c.t.Output(), logging))
	o.Logger = func(slog.Level) *slog.Logger { return log }
	o.Clock = func() time.Time { return time.Now().Add(time.Duration(c.ahead.Load())) }
	ctx, cancel := context.WithCancel(c.t.Context())
	cfg := *c.config[id]
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := Run(ctx, cfg, o); err != nil {
			c.t.Errorf("node %d: %v", id, err)
		}
	})
	c.stops[id] = func() { cancel(); wg.Wait() }
	c.t.Cleanup(c.stops[id])
	c.await(id, func(st *control.Status) bool { return st.Phase != control.Starting })
}

func (c *movingCluster) stop(nodes ...ids.NodeID) {
	for _, id := range nodes {
		c.stops[id]()
		delete(c.stops, id)
	}
}

func (c *movingCluster) await(id ids.NodeID, done func(*control.Status) bool) {
	c.t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		st, err := control.GetStatus(c.t.Context(), c.config[id].Data)
		if err == nil && done(st) {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("node %d: timed out with status %+v, %v", id, st, err)
		}
	}
}

// awaitSettled waits until the running nodes serve in one view and their addresses are committed.
func (c *movingCluster) awaitSettled() {
	c.t.Helper()
	unsettled := func(n control.Node) bool {
		return c.stops[n.Node] != nil && (n.MovePending || n.Address != c.config[n.Node].Listen)
	}
	for id := range c.stops {
		c.await(id, func(st *control.Status) bool {
			return st.Phase == control.Serving && len(st.Members) == len(c.stops) &&
				!slices.ContainsFunc(st.Nodes, unsettled)
		})
	}
}

// move runs "dfs node move" on node at, which may be stopped.
func (c *movingCluster) move(at, id ids.NodeID, address string) (control.MoveReply, error) {
	if c.stops[at] == nil {
		return control.MoveReply{Pending: true}, membership.Move(c.config[at].Data, id, address)
	}
	req := control.MoveRequest{Node: id, Address: address}
	return control.MoveNode.Call(c.t.Context(), c.config[at].Data, req)
}

// tell informs node at of the current addresses of nodes.
func (c *movingCluster) tell(at ids.NodeID, nodes ...ids.NodeID) {
	c.t.Helper()
	for _, id := range nodes {
		if _, err := c.move(at, id, c.config[id].Listen); err != nil {
			c.t.Fatalf("move %d on node %d: %v", id, at, err)
		}
	}
}

func (c *movingCluster) renumber(nodes ...ids.NodeID) {
	for _, id := range nodes {
		c.config[id].Listen = uniqueAddress()
	}
}

func (c *movingCluster) swap(a, b ids.NodeID) {
	c.config[a].Listen, c.config[b].Listen = c.config[b].Listen, c.config[a].Listen
}

// ND9: it is enough to tell one stopped node, even the highest, which dials no links. A node that
// misses the change learns of it when it returns.
func TestMoveAll(t *testing.T) {
	c, all := newMovingCluster(t, 5), []ids.NodeID{1, 2, 3, 4, 5}
	c.stop(all...)
	c.renumber(all...)
	c.tell(5, all...)
	c.start(2, 3, 4, 5)
	c.awaitSettled()
	c.tell(5, 1) // commits the last pending move
	c.start(1)
	c.awaitSettled()

	c.stop(all...)
	for _, id := range all { // the addresses are in the views now
		if err := removeNodeState(c.config[id].Data); err != nil {
			t.Fatal(err)
		}
	}
	c.start(all...)
	c.awaitSettled()
}

func TestMoveMajorityWhileRunning(t *testing.T) {
	c := newMovingCluster(t, 3)
	c.stop(2, 3)
	c.renumber(2, 3)
	c.start(2, 3)
	c.tell(1, 2, 3)
	c.awaitSettled()
}

func TestMoveSwap(t *testing.T) {
	c := newMovingCluster(t, 3)
	for _, pair := range [][]ids.NodeID{{2, 3}, {1, 2}} { // the second swap leaves a quorum
		c.stop(pair...)
		c.swap(pair[0], pair[1])
		c.start(pair...)
		if resp, err := c.move(3, pair[0], c.config[pair[0]].Listen); err != nil || resp.Displaced != pair[1] {
			t.Fatalf("first half of swap %v: %+v, %v", pair, resp, err)
		}
		c.tell(3, pair[1])
		c.awaitSettled()
	}
}

// ND9: a wrong address is refused, or else dropped.
func TestMoveMistakes(t *testing.T) {
	c := newMovingCluster(t, 2)
	refused := func(id ids.NodeID, address string, want errs.Kind) {
		t.Helper()
		if _, err := c.move(1, id, address); errs.KindOf(err) != want {
			t.Errorf("move %d %s: got %v, want %v", id, address, err, want)
		}
	}
	refused(1, c.config[2].Listen, errs.Exists)
	refused(9, uniqueAddress(), errs.NotFound)
	c.stop(1)
	refused(9, uniqueAddress(), errs.NotFound)
	refused(2, "0.0.0.0:7940", errs.Invalid)
	if _, err := c.move(1, 2, uniqueAddress()); err != nil {
		t.Fatal(err)
	}
	c.start(1)
	c.awaitSettled()
}

// A learner can be moved, by a command on a member or on the learner itself.
func TestMoveExpectedNode(t *testing.T) {
	c := newMovingCluster(t, 1)
	for _, at := range []ids.NodeID{1, 3} {
		id := c.join()
		c.renumber(id)
		c.tell(at, id)
		c.start(id)
		c.awaitSettled()
	}
}
