package rebalance

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/views"
)

// memoryStore is a registry.Store in memory.
type memoryStore struct {
	mu      sync.Mutex
	entries registry.Snapshot
	frozen  atomic.Bool // changes of the layout fail
	slow    atomic.Bool // the next change of node 1's record takes a second
}

func (m *memoryStore) Load(context.Context) (registry.Snapshot, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.entries), nil
}

func (m *memoryStore) Put(_ context.Context, key string, revision uint64, value []byte) error {
	if key == NodeKey(1) && m.slow.Swap(false) {
		time.Sleep(time.Second)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case key == placement.LayoutKey && m.frozen.Load():
		return errors.New("the layout is frozen")
	case m.entries[key].Revision != revision:
		return errs.Stale
	}
	m.entries[key] = registry.Entry{Revision: revision + 1, Value: value}
	return nil
}

// A pair is two nodes with a group each, in virtual time. Group 1 owns both shards, and only the test
// plans.
type pair struct {
	*testing.T
	*routertest.Cluster
	store *memoryStore
	first *Controller
	disk  atomic.Pointer[DiskRecord] // the only one of each node
}

func withPair(t *testing.T, test func(*pair)) {
	synctest.Test(t, func(t *testing.T) {
		p := &pair{T: t, store: &memoryStore{entries: registry.Snapshot{}}}
		p.disk.Store(&DiskRecord{})
		p.Cluster = routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 2, Groups: 2})
		client, booted := registry.New(p.store, nil), time.Now()
		layout := placement.Layout{Owner: []ids.Group{1, 1, 1}, LastGroup: 2}
		view := views.View{ID: 1, Nodes: []views.Peer{{Node: 1}, {Node: 2}}, Members: []views.Member{{Node: 1}, {Node: 2}}}
		for g := ids.Group(1); g <= 2; g++ {
			nodes := []ids.NodeID{ids.NodeID(g)}
			layout.Groups = append(layout.Groups, placement.Group{ID: g, Nodes: nodes})
			put(t, client, arbiter.Key(g), arbiter.Record{Epoch: 1, View: 1, Members: nodes, Nodes: nodes})
		}
		put(t, client, placement.LayoutKey, layout)
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		for node := ids.NodeID(2); node >= 1; node-- {
			replica := p.Replica(ids.Group(node))
			c := New(Config{
				Settings: Settings{Self: node, Shards: 2, Replicas: 1}, Root: replica.Engine, Registry: client,
				Router: p.Router(node), Locals: func() []Local { return []Local{{Replica: replica}} },
				Disks: func() []DiskRecord { return []DiskRecord{*p.disk.Load()} },
				Clock: time.Now, Monotonic: func() time.Duration { return time.Since(booted) },
				Logger:  slog.New(slog.DiscardHandler),
				Planner: func(l placement.Layout, _ placement.Cluster) placement.Layout { return l },
			})
			c.OnView(view)
			running.Go(func() { c.Run(t.Context()) })
			p.first = c
		}
		test(p)
	})
}

func put[T any](t *testing.T, c *registry.Client, key string, value T) {
	if err := registry.Update(t.Context(), c, key, func(*T) (*T, error) { return &value, nil }); err != nil {
		t.Fatal(err)
	}
}

// overwrite writes the same MiB of a file in shard 1 several times.
func (p *pair) overwrite(times int) {
	for range times {
		encoded := contents.Write{Ino: 7}.Encode()
		call, err := p.Router(1).Foreground().Submit(p.Context(), 1, encoded, make([]byte, 1<<20),
			router.SubmitOptions{})
		if err == nil {
			_, err = call.Wait(p.Context())
		}
		if err != nil {
			p.Fatal(err)
		}
	}
}

// planMove plans to move shard 1, as one MiB, to group 2.
func (p *pair) planMove() {
	l := p.after(0).Layout
	l.Moves = []placement.Move{{ID: 1, From: 1, To: 2, Shards: []ids.Subgroup{1}, Bytes: 1 << 20, Phase: placement.Copying}}
	put(p.T, p.first.cfg.Registry, placement.LayoutKey, l)
}

// after lets time pass, and returns the state of node 1.
func (p *pair) after(d time.Duration) *State {
	time.Sleep(d)
	s, _ := p.first.current()
	return s
}

// RB4: a move that fails says why, leaves its source in service, and finishes when it can.
func TestMoveIsRetried(t *testing.T) {
	withPair(t, func(p *pair) {
		p.overwrite(1)
		p.Hold(1, 2)
		p.planMove()
		p.store.frozen.Store(true)
		p.Reconnect(1, 2)
		s := p.after(2 * publishPeriod)
		if waits := strings.Join(s.waits(s.Cluster()), "\n"); !strings.Contains(waits, "the layout is frozen") {
			p.Errorf("the status says %q", waits)
		}
		if state := p.Replica(1).State(1); state != group.Owned {
			p.Errorf("the source is in state %d before the layout allows the seal", state)
		}

		p.store.frozen.Store(false)
		s = p.after(2 * publishPeriod)
		a, _ := contents.Stat(p.Replica(2).Index.At(1, hlc.Latest), 7)
		states := []group.ShardState{p.Replica(1).State(1), p.Replica(2).State(1)}
		if s.Layout.Owner[1] != 2 || len(s.Layout.Moves)+len(s.Nodes[1].Failed) > 0 || a.Size != 1<<20 ||
			!slices.Equal(states, []group.ShardState{group.Absent, group.Owned}) {
			p.Errorf("the states are %v, the file has %d bytes, and the records are %+v", states, a.Size, s.Records)
		}
	})
}

// A shard whose history makes it far larger than planned is not copied, and the planner learns its size.
func TestUnderestimatedMoveIsWithdrawn(t *testing.T) {
	withPair(t, func(p *pair) {
		const versions = 20
		p.overwrite(versions)
		p.planMove()
		s := p.after(2 * publishPeriod)
		if size := s.Cluster().Sizes[1]; size != versions<<20 || s.Layout.Owner[1] != 1 || len(s.Layout.Moves) > 0 {
			p.Errorf("the shard counts as %d MiB in %+v", size>>20, s.Layout)
		}
		if s.Layout.Groups[1].Resting(s.Now) {
			p.Error("the destination takes no other shards")
		}

		// A job may start from a layout that still has the move, and is then canceled while it measures.
		canceled, cancel := context.WithCancel(p.Context())
		cancel()
		p.first.mover.tooLarge(canceled, p.Replica(1), placement.Move{From: 1, To: 2, Shards: []ids.Subgroup{1}})
		if size := p.after(2 * publishPeriod).Cluster().Sizes[1]; size != versions<<20 {
			p.Errorf("after an interrupted measurement, the shard counts as %d MiB", size>>20)
		}
	})
}

// An empty replacement does not make the operator believe that its node has no data of a group that is down.
func TestReplacementIsNotReportedAsStale(t *testing.T) {
	withPair(t, func(p *pair) {
		put(p.T, p.first.cfg.Registry, arbiter.Key(1), arbiter.Record{Epoch: 1, View: 2, Members: []ids.NodeID{3}})
		for _, replaced := range [][]ids.Group{nil, {1}} {
			p.disk.Store(&DiskRecord{Replaced: replaced})
			if _, reported := p.after(2 * publishPeriod).Nodes[1].Stale[1]; reported != (replaced == nil) {
				p.Errorf("with replacements for %v, reported is %v", replaced, reported)
			}
		}
	})
}

// A record that is slow to reach the registry does not replace one that was measured later.
func TestNewestRecordStays(t *testing.T) {
	withPair(t, func(p *pair) {
		p.after(publishPeriod + tickPeriod) // the controller's own turn is far off
		publish := func() {
			if err := p.first.publish(p.Context()); err != nil {
				p.Error(err)
			}
		}
		var slow sync.WaitGroup
		p.store.slow.Store(true)
		p.disk.Store(&DiskRecord{Path: "/old"})
		slow.Go(publish)
		synctest.Wait()
		p.disk.Store(&DiskRecord{Path: "/new"})
		publish()
		slow.Wait()
		if path := p.after(0).Nodes[1].Disks[0].Path; path != "/new" {
			p.Errorf("the record has the disk %s", path)
		}
	})
}
