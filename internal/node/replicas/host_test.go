package replicas

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/fabric/mux"
	"dfs/internal/fabric/tcp"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/compare"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

const testGroup = 2 // it owns no subgroup

// cluster is a set of hosts with real links and disks, and a registry that is always available.
type cluster struct {
	t        *testing.T
	store    registry.Memory
	client   *registry.Client
	nodes    map[ids.NodeID]*node
	writes   int
	attached atomic.Int32
	fenced   atomic.Int32  // calls of Config.OnUnreliable
	removed  sync.Map      // set of ids.NodeID
	marks    chan uint64   // the results of Config.Mark
	asked    chan struct{} // has a token after a call of Config.Mark
}

type node struct {
	data  *datadir.Dir
	disks *datadir.Disks
	mux   *mux.Mux
	addr  string
	host  *Host
	stop  func() // stops the host; the links stay
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newCluster(t *testing.T, size ids.NodeID) *cluster {
	t.Parallel()
	c := &cluster{t: t, nodes: map[ids.NodeID]*node{}, marks: make(chan uint64), asked: make(chan struct{}, 1)}
	c.client = c.store.NewClient()
	for id := size; id > 0; id-- {
		listener, peers := must(net.Listen("tcp", "127.0.0.1:0")), map[ids.NodeID]string{}
		for other := range id - 1 {
			peers[other+1] = ""
		}
		for other, n := range c.nodes {
			peers[other] = n.addr
		}
		cfg := config.Config{Cluster: "test", ID: id, Data: t.TempDir(), Shards: 1}
		if err := datadir.Commit(cfg.Data, datadir.NewIdentity(cfg)); err != nil {
			t.Fatal(err)
		}
		n := &node{
			data: must(datadir.Open(cfg)),
			mux:  mux.New(id, 1, fabric.Events{}, fabric.Events{}), addr: listener.Addr().String(),
		}
		f := must(tcp.New(tcp.Config{Self: id, Peers: peers, Listener: listener, Events: n.mux.Events()}))
		n.mux.Attach(f)
		f.Start()
		c.nodes[id] = n
		t.Cleanup(func() { n.stop(); _ = errors.Join(f.Close(), n.data.Close()) })
	}
	for id := range c.nodes {
		c.start(id, c.store.NewClient())
	}
	return c
}

func (c *cluster) start(id ids.NodeID, client *registry.Client) {
	n := c.nodes[id]
	logger := slog.New(slog.NewTextHandler(c.t.Output(), nil)).With("node", id)
	n.disks = must(n.data.OpenDisks(c.t.Context(), logger))
	n.host = New(Config{
		Self: id, Store: OnDisk(n.disks, 0), Mux: n.mux, Registry: client,
		Application: fsmachine.Machine{}, Logger: logger,
		Engine: shards.Config{
			Physical: func() hlc.Timestamp { return hlc.FromTime(time.Now()) }, Heartbeat: 50 * time.Millisecond,
			LeaseFor: 100 * time.Millisecond, MaxSkew: 10 * time.Millisecond, Grace: 100 * time.Millisecond,
		},
		OnUnreliable: func(error) { c.fenced.Add(1) },
		Removed:      func(id ids.NodeID) bool { _, ok := c.removed.Load(id); return ok },
		Mark: func(ctx context.Context, _ *group.Replica) (uint64, error) {
			select {
			case c.asked <- struct{}{}:
			default:
			}
			select {
			case mark := <-c.marks:
				if mark == 0 {
					return 0, errs.Unavailable
				}
				return mark, nil
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		},
		Address: func(id ids.NodeID) string { return c.nodes[id].addr },
		Attach:  func(*group.Replica) { c.attached.Add(1) }, Detach: func(*group.Replica) { c.attached.Add(-1) },
	})
	n.host.OnStart(func(r *Replica) func(context.Context) {
		return func(ctx context.Context) {
			<-ctx.Done()
			if err := r.Storage.Flush(); err != nil {
				c.t.Errorf("RH1: the storage was closed under a task: %v", err)
			}
		}
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { client.Run(ctx) })
	running.Go(func() { n.host.Run(ctx) })
	n.stop = func() { cancel(); running.Wait() }
}

func (c *cluster) await(what string, done func() bool) {
	c.t.Helper()
	for start := time.Now(); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			c.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// want sets the wanted replicas. None deletes the group.
func (c *cluster) want(nodes ...ids.NodeID) { c.wantOn(nil, nodes...) }

// wantOn is want with the disks of those replicas that do not belong in the data directory.
func (c *cluster) wantOn(disks map[ids.NodeID]ids.Disk, nodes ...ids.NodeID) {
	l := placement.Layout{LastGroup: testGroup}
	if nodes != nil {
		l.Groups = []placement.Group{{ID: testGroup, Nodes: nodes, Disks: disks}}
	}
	must(0, registry.Update(c.t.Context(), c.client, placement.LayoutKey,
		func(*placement.Layout) (*placement.Layout, error) { return &l, nil }))
}

func (c *cluster) record() arbiter.Record {
	r, _ := registry.Get[arbiter.Record](must(c.client.Refresh(c.t.Context())), arbiter.Key(testGroup))
	return r
}

// settle waits until nodes are the configuration, and each has all writes.
func (c *cluster) settle(nodes ...ids.NodeID) {
	c.t.Helper()
	c.await(fmt.Sprint("a view of ", nodes), func() bool {
		r := c.record()
		return slices.Equal(r.Members, nodes) && slices.Equal(r.Nodes, nodes) &&
			!slices.ContainsFunc(nodes, func(id ids.NodeID) bool {
				return !c.with(id, func(replica *Replica) bool {
					return replica.Standing().View.ID == r.View && len(group.Entries(replica.Index)) == c.writes
				})
			})
	})
}

// with calls fn for a node's replica. It returns false if there is none.
func (c *cluster) with(id ids.NodeID, fn func(*Replica) bool) bool {
	for _, r := range c.nodes[id].host.Replicas() {
		if r.Acquire() {
			defer r.Release()
			return fn(r)
		}
	}
	return false
}

// write adds a row through a node, and waits until it is applied there.
func (c *cluster) write(id ids.NodeID) {
	c.t.Helper()
	c.writes++
	op := group.Put{Key: fmt.Sprint(c.writes), Value: []byte("x")}.Encode()
	c.await("a write", func() bool {
		return c.with(id, func(r *Replica) bool {
			var result shards.Result
			call, err := r.Engine.Submit(c.t.Context(), 0, op, nil, shards.SubmitOptions{})
			if err == nil {
				result, err = call.Wait(c.t.Context())
			}
			return err == nil && (result.Kind == errs.OK || result.Kind == errs.Stale)
		})
	})
}

func (c *cluster) path(id ids.NodeID, name string) string {
	return filepath.Join(c.nodes[id].data.Path, "groups", fmt.Sprint(testGroup), name)
}

func (c *cluster) awaitDeletion(id ids.NodeID) {
	c.await("the deletion", func() bool { return len(must(datadir.Groups(c.nodes[id].data.Path))) == 0 })
}

// RH1: a group moves to other nodes with its state, and leaves nothing behind.
func TestMoveAndDelete(t *testing.T) {
	c := newCluster(t, 3)
	c.want(1)
	c.write(1)
	c.want(2, 3)
	c.settle(2, 3)
	c.awaitDeletion(1)
	c.write(3)
	c.want(1, 3)
	c.settle(1, 3)
	c.write(1)
	c.want()
	for id := range c.nodes {
		c.awaitDeletion(id)
	}
	if n := c.attached.Load(); n != 0 {
		t.Errorf("%d replicas are still attached", n)
	}
}

// One of three replicas continues. The others return, one with its log and one with nothing.
func TestTakeover(t *testing.T) {
	c := newCluster(t, 3)
	c.want(1, 2, 3)
	c.write(1)
	c.nodes[1].stop()
	c.nodes[2].stop()
	c.write(3)
	c.settle(3)
	c.nodes[3].stop()
	must(0, os.RemoveAll(c.path(2, "")))
	c.start(1, c.store.NewClient())
	c.start(2, c.store.NewClient())
	c.await("the new epoch", func() bool { _, err := os.Stat(c.path(2, "floor")); return err == nil })
	c.start(3, c.store.NewClient())
	c.settle(1, 2, 3)
	c.write(2)
}

// RH3: a replica that is out of date takes over once the current ones are removed, and serves only
// after its rewind, even if that fails and the node restarts.
func TestRewind(t *testing.T) {
	c := newCluster(t, 3)
	c.want(1, 2, 3)
	c.write(1)
	c.settle(1, 2, 3)
	var last hlc.Timestamp
	c.with(3, func(r *Replica) bool { last = r.Engine.Progress().Time; return true })
	c.nodes[3].stop()
	stopped := hlc.FromTime(time.Now())
	c.write(1)
	c.writes-- // that one is lost
	for id := range ids.NodeID(2) {
		c.nodes[id+1].stop()
		c.removed.Store(id+1, nil)
	}
	for i, mark := range []uint64{0, 0, 1} {
		c.nodes[3].stop()
		if s := must(c.nodes[3].host.cfg.Store.Dir(testGroup).State()); i > 0 && (s.Since < last || s.Since > stopped) {
			t.Errorf("the replica has noted %v as its last change, which was at %v", s.Since, last)
		}
		c.start(3, c.store.NewClient())
		c.marks <- mark
		if n := c.attached.Load(); mark == 0 && n > 0 {
			t.Fatal("the replica is attached before its rewind")
		}
	}
	c.want(3)
	c.settle(3)
	c.write(3)
}

// A node takes over and is lost before the others have rejoined. The fresher of those continues,
// although both have entered the new epoch. It first reverts a move of which it has no copy.
func TestTakerIsLost(t *testing.T) {
	c := newCluster(t, 3)
	c.want(1, 2, 3)
	c.write(1)
	c.settle(1, 2, 3)
	c.nodes[2].stop()
	c.write(1)
	c.await("node 3 to have it", func() bool {
		return c.with(3, func(r *Replica) bool { return len(group.Entries(r.Index)) == c.writes })
	})
	c.nodes[3].stop()
	c.write(1)
	c.writes-- // that one is lost
	c.nodes[1].stop()
	epoch := c.record().Epoch
	for _, id := range []ids.NodeID{2, 3} {
		c.start(id, c.store.NewClient())
		c.await("the new epoch", func() bool {
			return c.with(id, func(r *Replica) bool { return r.Standing().View.ID == 0 && r.Standing().Last > 0 })
		})
	}
	must(0, registry.Update(t.Context(), c.client, placement.LayoutKey, func(l *placement.Layout) (*placement.Layout, error) {
		l.Owner = []ids.Group{testGroup, 0}
		l.Moves = []placement.Move{{ID: 1, To: testGroup, Shards: []ids.Subgroup{0}, Phase: placement.Activating}}
		return l, nil
	}))
	c.removed.Store(ids.NodeID(1), nil)
	c.marks <- 1
	l, _ := registry.Get[placement.Layout](must(c.client.Refresh(t.Context())), placement.LayoutKey)
	if m := l.Moves[0]; m.Phase != placement.Reverting || !m.Served {
		t.Errorf("the move is %+v", m)
	}
	c.await("the end of the rewind", func() bool { // a new layout would make it start over
		return must(c.nodes[3].host.cfg.Store.Dir(testGroup).State()).Rewind == 0
	})
	c.want(2, 3)
	c.settle(2, 3)
	c.write(2)
	c.await("the end of the takeover", func() bool { return c.record().Former == nil })
	if got := c.record().Epoch; got != epoch+1 {
		t.Errorf("the epoch has gone from %d to %d", epoch, got)
	}
}

// unavailable is the registry of a root group without a quorum.
type unavailable struct{ registry.Store }

func (unavailable) Load(context.Context) (registry.Snapshot, error) { return nil, errs.Unavailable }

// A replica that cannot read the registry still takes part in its group.
func TestWithoutRegistry(t *testing.T) {
	c := newCluster(t, 2)
	c.want(1, 2)
	c.write(1)
	epoch := c.record().Epoch
	c.nodes[1].stop()
	c.nodes[2].stop()
	if c.record().Epoch != epoch {
		return // node 2 has taken over, so node 1 must read the registry
	}
	c.start(1, registry.New(unavailable{}, nil))
	c.await("the replica", func() bool { return len(c.nodes[1].host.Replicas()) == 1 })
	c.start(2, c.store.NewClient())
	c.await("a view", func() bool { return c.record().Epoch != epoch || c.with(1, (*Replica).IsLeader) })
}

// RH2: a replica is rebuilt after the loss of its index, and after damage to its log.
func TestRepair(t *testing.T) {
	c := newCluster(t, 3)
	c.want(1, 2, 3)
	for _, pattern := range []string{"index/MANIFEST*", "segments/*"} {
		c.write(1)
		c.settle(1, 2, 3)
		c.nodes[2].stop()
		for _, name := range must(filepath.Glob(c.path(2, pattern))) {
			must(0, os.WriteFile(name, []byte("garbage in place of the file"), 0o600))
		}
		c.write(1)
		c.start(2, c.store.NewClient())
		c.settle(1, 2, 3)
	}
}

// A rewind starts over if the layout changes for its group, because it may be waiting for a subgroup that
// now belongs to the hidden replica itself.
func TestRewindFollowsLayout(t *testing.T) {
	c := newCluster(t, 3)
	c.want(1, 2, 3)
	c.write(1)
	c.settle(1, 2, 3)
	c.nodes[3].stop()
	c.write(1)
	for id := range ids.NodeID(2) {
		c.nodes[id+1].stop()
		c.removed.Store(id+1, nil)
	}
	c.start(3, c.store.NewClient())
	for round := range 2 {
		<-c.asked
		must(0, registry.Update(t.Context(), c.client, placement.LayoutKey, func(l *placement.Layout) (*placement.Layout, error) {
			l.Moves = []placement.Move{{ID: uint64(round + 1), To: testGroup, Shards: []ids.Subgroup{1}, Phase: placement.Copying}}
			return l, nil
		}))
	}
}

// The rewind of a replica does not wait for a namespace that has lost its source, and is waiting for
// that replica to take it.
func TestRewindOfTheLastDestination(t *testing.T) {
	c := newCluster(t, 2)
	c.want(1, 2)
	c.write(1)
	c.settle(1, 2)
	c.nodes[2].stop()
	c.write(1)
	c.nodes[1].stop()
	c.removed.Store(ids.NodeID(1), nil)
	must(0, registry.Update(t.Context(), c.client, placement.LayoutKey, func(l *placement.Layout) (*placement.Layout, error) {
		l.Moves = []placement.Move{{ID: 1, To: testGroup, Shards: []ids.Subgroup{0}, Phase: placement.Sealing, Lost: true}}
		return l, nil
	}))
	c.start(2, c.store.NewClient()) // nothing answers Config.Mark
	c.await("the group to serve", func() bool { return c.with(2, (*Replica).IsLeader) })
}

// A node that is configured but has no replica withdraws once the members are lost, even if it is not
// wanted. Otherwise the planner would wait for it for ever.
func TestEmptyReplicaWithdraws(t *testing.T) {
	c := newCluster(t, 2)
	c.want(1)
	c.write(1)
	c.settle(1)
	c.nodes[1].stop()
	c.removed.Store(ids.NodeID(1), nil)
	must(0, registry.Update(t.Context(), c.client, arbiter.Key(testGroup), func(r *arbiter.Record) (*arbiter.Record, error) {
		r.Nodes = []ids.NodeID{1, 2}
		return r, nil
	}))
	c.await("node 2 to withdraw", func() bool { return slices.Equal(c.record().Holders(), []ids.NodeID{1}) })
}

// The members are lost while a node rebuilds its replica from a failed disk. The empty replacement does not give
// up the group, which continues from the original once that disk is back.
func TestReplacementWaitsForOriginal(t *testing.T) {
	c := newCluster(t, 2)
	disk := must(c.nodes[2].disks.Add(t.Context(), datadir.NewDiskRequest{Path: t.TempDir(), Force: true}))
	c.wantOn(map[ids.NodeID]ids.Disk{2: disk.Number}, 1, 2)
	c.write(2)
	c.settle(1, 2)
	root, away := must(filepath.Glob(filepath.Join(disk.Path, "dfs-*")))[0], filepath.Join(t.TempDir(), "away")
	c.nodes[2].stop()
	c.settle(1)
	c.nodes[1].stop()

	must(0, os.Rename(root, away))
	c.want(1, 2) // on the data directory
	c.start(2, c.store.NewClient())
	c.await("the replacement", func() bool { return c.nodes[2].disks.Place(testGroup).Replacing })
	c.removed.Store(ids.NodeID(1), nil)
	c.await("the explanation", func() bool { return errors.Is(c.nodes[2].host.Failures()[testGroup], errReplacing) })
	if r := c.record(); !slices.Contains(r.Holders(), 2) {
		t.Fatalf("node 2 has withdrawn from %+v", r)
	}

	must(0, os.Rename(away, root))
	c.marks <- 1
	c.settle(2)
}

// A group waits if its only current replica has lost its data. The node says why.
func TestEmptyMemberIsReported(t *testing.T) {
	c := newCluster(t, 1)
	c.want(1)
	c.write(1)
	c.settle(1)
	c.nodes[1].stop()
	must(0, os.RemoveAll(c.path(1, "")))
	c.start(1, c.store.NewClient())
	c.await("the explanation", func() bool { return errors.Is(c.nodes[1].host.Failures()[testGroup], errEmpty) })
}

// A replica gives up the end of its log only once its node has read the registry. Until then, the peer that
// contradicts it may belong to another history of the cluster.
func TestTailIsKeptWithoutRegistry(t *testing.T) {
	c := newCluster(t, 1)
	c.want(1)
	c.write(1)
	var first ids.Version
	c.with(1, func(r *Replica) bool { first = r.Engine.Progress().Visible; return true })
	c.write(1)
	c.nodes[1].stop()
	c.start(1, registry.New(unavailable{}, nil))
	c.await("the replica to fail", func() bool {
		return c.with(1, func(r *Replica) bool {
			r.Engine.Abandon(&shards.TruncateError{After: first, Diverged: true})
			return true
		})
	})
	c.nodes[1].stop()
	c.start(1, c.store.NewClient())
	c.settle(1)
}

// The owner learns that a replica has differed from its group, because its mount may hold wrong contents.
func TestDifferenceIsReported(t *testing.T) {
	c := newCluster(t, 1)
	c.want(1)
	c.write(1)
	c.with(1, func(r *Replica) bool { r.Engine.Abandon(&compare.StateError{}); return true })
	c.await("the report", func() bool { return c.fenced.Load() == 1 })
	c.settle(1)
}

// restartWithDamagedState damages both copies of the state file of a node's replica.
func (c *cluster) restartWithDamagedState(id ids.NodeID) {
	c.nodes[id].stop()
	for _, name := range []string{"replica.state", "replica.state.spare"} {
		must(0, os.WriteFile(c.path(id, name), []byte("damaged"), 0o600))
	}
	c.start(id, c.store.NewClient())
}

func TestDamagedStateHealsFromPeers(t *testing.T) {
	c := newCluster(t, 3)
	c.want(1, 2, 3)
	c.write(1)
	c.settle(1, 2, 3)
	c.restartWithDamagedState(3)
	c.write(1)
	c.settle(1, 2, 3)
	c.write(3)
}

// RH3: a sole member does not serve if it may have forgotten a rewind.
func TestDamagedStateStopsSoleMember(t *testing.T) {
	c := newCluster(t, 1)
	c.want(1)
	c.write(1)
	c.settle(1)
	c.restartWithDamagedState(1)
	c.await("the refusal", func() bool { return errors.Is(c.nodes[1].host.Failures()[testGroup], errs.Corrupt) })

	c.nodes[1].stop() // as the hint says
	must(0, errors.Join(os.Remove(c.path(1, "replica.state")), os.Remove(c.path(1, "replica.state.spare"))))
	c.start(1, c.store.NewClient())
	c.settle(1)
}
