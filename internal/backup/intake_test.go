package backup

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/intake"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/capacity"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// machines describes the nodes of a cluster. It asks for no replicas, so the planner has no changes in mind.
func machines() placement.Cluster {
	c := placement.Cluster{Shards: dataShards, Actual: map[ids.Group][]ids.NodeID{1: {1}, 2: {2}}}
	for _, node := range nodes {
		c.Nodes = append(c.Nodes, placement.Node{ID: node, Disks: []placement.Disk{{}}})
	}
	return c
}

func (c *cluster) disk() shards.Disk {
	if c.full.Load() {
		return shards.Disk{Total: 1 << 40}
	}
	return capacity.Unlimited
}

// restoreInto restores the latest moment into c, and gives the routers the new owners.
func (m *model) restoreInto(c *cluster, to archive.Cluster) error {
	im, err := open(m.store).Load(m.Context(), 0)
	m.must(err)
	defer im.Close()
	_, failure := im.Restore(m.Context(), to)
	snapshot, err := c.registry.Load(m.Context())
	m.must(err)
	l, _ := registry.Get[placement.Layout](snapshot, placement.LayoutKey)
	c.SetOwners(l.Owner)
	return failure
}

// checkServes checks that each subgroup is served by its owner, and that the other group has none of it (BI4).
func (c *cluster) checkServes() {
	c.Helper()
	for sub := range ids.Subgroup(dataShards + 1) {
		other := c.Replica(3 - c.owner(sub).ID)
		if c.owner(sub).State(sub) != group.Owned || other.State(sub) != group.Absent {
			c.Fatalf("subgroup %d has the states %d and %d", sub, c.owner(sub).State(sub), other.State(sub))
		}
	}
}

// BI3, BI4: three shards of 100 kB go into a cluster in which one group owns all shards.
func TestRestoreFitsOrRefuses(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(3, 100_000)
		m.startBackup(settings)
		at := m.sync(false).Latest
		c := newCluster(t)
		in := c.receive()

		c.room.Store(190_000)
		var refusal *archive.NoRoomError
		err := m.restoreInto(c, in)
		if !errors.As(err, &refusal) || refusal.Total/10_000 != 30 || refusal.Best.Needs/10_000 != 20 || in.Restoring() {
			t.Fatalf("with too little room: %v, %#v", err, refusal)
		}
		c.checkServes()

		c.room.Store(1 << 40)
		if err := m.restoreInto(c, failing{in, make(chan struct{}, 3), nil}); !errors.Is(err, errCutOff) {
			t.Fatal(err)
		}
		c.room.Store(210_000)
		c.full.Store(true) // until garbage collection has freed the earlier attempt
		time.AfterFunc(10*time.Second, func() { c.full.Store(false) })
		m.must(m.restoreInto(c, in))
		c.checkServes()
		m.checkRestored(c, at, false)
		if c.owner(1) == c.owner(2) && c.owner(2) == c.owner(3) {
			t.Error("one group has all shards")
		}
	})
}

// A restore can be called off on full disks, and just before its end. The cluster is then as good as new (BI2).
func TestRestoreIsCalledOff(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(6, 1000)
		m.startBackup(settings)
		at := m.sync(false).Latest
		c := newCluster(t, 2)
		in := c.receive()
		cancel := func() {
			ctx, stop := context.WithTimeout(t.Context(), time.Minute)
			defer stop()
			m.must(in.Cancel(ctx))
			c.checkServes()
			namespace.Check(c.latest(ids.Namespace), func(problem string) { t.Error(problem) })
			if count := namespace.Count(c.latest(ids.Namespace)); count != 1 || in.Restoring() {
				t.Fatalf("the cluster has %d inodes; it is restoring: %v", count, in.Restoring())
			}
		}

		c.full.Store(true)
		if err := m.restoreInto(c, in); errs.KindOf(err) != errs.NoSpace || !in.Restoring() {
			t.Fatalf("on full disks: %v", err)
		}
		cancel()
		c.full.Store(false)

		err := m.restoreInto(c, failing{in, make(chan struct{}, 100), func(req control.FinishRestoreRequest) error {
			c.PowerCycle(2)
			cancel()
			return in.Finish(t.Context(), req)
		}})
		if errs.KindOf(err) != errs.Stale {
			t.Fatalf("the restore that was called off: %v", err)
		}

		m.must(m.restoreInto(c, in))
		if err := in.Cancel(t.Context()); errs.KindOf(err) != errs.NotFound {
			t.Errorf("calling off a finished restore: %v", err)
		}
		m.checkRestored(c, at, false)
	})
}

// A timedRestore notes when the cluster is ready for the first import.
type timedRestore struct {
	*intake.Intake
	ready time.Time
}

func (r *timedRestore) Begin(ctx context.Context, owner []ids.Group) (uint64, error) {
	move, err := r.Intake.Begin(ctx, owner)
	r.ready = time.Now()
	return move, err
}

// BI5: a restore waits before its first import if a mount has a lease on the empty root, and only
// then.
func TestRestoreOutlastsLeases(t *testing.T) {
	holder := namespace.Holder{Node: 9, Incarnation: 1}
	listing := []namespace.Claim{{Dir: ids.RootIno, Parts: namespace.Listing}}
	lease := namespace.Lease{Holder: holder, Claims: listing}
	tests := []struct {
		name  string
		ops   []namespace.Op
		waits bool
	}{
		{"no lease", nil, false},
		{"a lease", []namespace.Op{lease}, true},
		{"a returned lease", []namespace.Op{lease, namespace.Return{Holder: holder, Leases: listing}}, false},
	}
	simulate(t, func(t *testing.T, m *model) {
		m.fill(3, 100)
		m.startBackup(settings)
		m.sync(false)
		for _, test := range tests {
			c := newCluster(t)
			for _, op := range test.ops {
				c.do(op)
			}
			r := &timedRestore{Intake: c.receive()}
			began := time.Now()
			m.must(m.restoreInto(c, r))
			if test.waits && r.ready.Sub(began) < namespace.RevokeAfter {
				t.Errorf("with %s, the imports began after only %v", test.name, r.ready.Sub(began))
			}
			if !test.waits && time.Since(began) >= namespace.LeaseTerm {
				t.Errorf("with %s, the restore took %v", test.name, time.Since(began))
			}
		}
	})
}

// BI5: a restore does not begin while a mount may change the root without asking the namespace
// again.
func TestRestoreAwaitsWriters(t *testing.T) {
	holder := namespace.Holder{Node: 9, Incarnation: 1}
	contents := []namespace.Claim{{Dir: ids.RootIno, Parts: namespace.Contents}}
	writers := map[string]namespace.Op{
		"intent":          namespace.Intend{Holder: holder, Claims: contents},
		"exclusive lease": namespace.Acquire{Holder: holder, Begin: true, Needed: []ids.Ino{ids.RootIno}},
	}
	for name, op := range writers {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, _ *model) {
				c := newCluster(t)
				in := c.receive()
				err := c.beginWithRace(in, func() { c.do(op) })
				if errs.KindOf(err) != errs.Busy || !strings.Contains(err.Error(), "node 9") || in.Restoring() {
					t.Fatalf("with a writer that came between the check and the seal: %v", err)
				}
				c.checkServes()
				if _, err := in.Check(t.Context(), 0); errs.KindOf(err) != errs.Busy {
					t.Errorf("with a writer that stays: %v", err)
				}

				time.AfterFunc(5*time.Second, func() {
					c.do(namespace.Return{Holder: holder, Intents: contents, Delegation: true})
				})
				if _, err := in.Begin(t.Context(), c.Router(1).Routes().Owner); err != nil {
					t.Errorf("with a writer that has finished: %v", err)
				}
			})
		})
	}
}

// beginWithRace begins a restore, and calls race between the check of the cluster and the seal.
func (c *cluster) beginWithRace(in *intake.Intake, race func()) error {
	hasBackup := in.HasBackup
	defer func() { in.HasBackup = hasBackup }()
	in.HasBackup = func() bool { // Check asks this last
		race()
		return false
	}
	_, err := in.Begin(c.Context(), c.Router(1).Routes().Owner)
	return err
}
