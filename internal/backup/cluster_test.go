package backup

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/intake"
	"dfs/internal/backup/shipper"
	"dfs/internal/backup/store"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/gc"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

const dataShards = 3

var key, _ = age.GenerateX25519Identity()

// A quickKey is key, but remembers its results. The tests read the same small objects many times.
type quickKey struct{}

var fileKeys sync.Map

func (quickKey) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	if fileKey, ok := fileKeys.Load(string(stanzas[0].Body)); ok {
		return fileKey.([]byte), nil
	}
	fileKey, err := key.Unwrap(stanzas)
	fileKeys.Store(string(stanzas[0].Body), fileKey)
	return fileKey, err
}

func TestMain(m *testing.M) {
	// The first use of the decoder makes its channels, which must not belong to the virtual time of one test.
	var w format.Writer
	w.Begin("name", format.Recipients{key.Recipient()}, 0)
	object, _ := w.End()
	_, _ = format.Decrypt("name", object, format.Identities{key})
	os.Exit(m.Run())
}

// A cluster has two groups, each on the node with its number. Node 1 leads the root group.
type cluster struct {
	*testing.T
	*routertest.Cluster
	machine  faultyMachine
	registry registry.Memory
	client   *registry.Client
	born     hlc.Timestamp
	stored   atomic.Int64 // what each group claims to store
	room     atomic.Int64 // what each node claims to have for a restore
	full     atomic.Bool  // the disks take no data

	store     *memStore
	partBytes int
	unmounted ids.NodeID // a node that finds beneath in place of the store, or 0
	beneath   *memStore
	shippers  map[ids.Group]*shipper.Shipper
	stops     map[ids.Group]func()
}

var groups, nodes = []ids.Group{1, 2}, []ids.NodeID{1, 2}

func now() hlc.Timestamp { return hlc.FromTime(time.Now()) }

// newCluster starts an empty cluster, in which group 2 owns some shards. It must run in virtual time.
func newCluster(t *testing.T, second ...ids.Subgroup) *cluster {
	c := &cluster{T: t, born: now(), shippers: map[ids.Group]*shipper.Shipper{}, stops: map[ids.Group]func(){}}
	c.Cluster = routertest.New(t, routertest.Config{
		App: &c.machine, Shards: dataShards, Groups: len(groups), Disk: c.disk, Router: router.Config{Query: query},
	})
	for _, node := range nodes {
		c.Router(node).UseFormat(dataformat.Current)
	}
	c.room.Store(1 << 40)
	c.client = c.registry.NewClient()
	go c.client.Run(t.Context())
	c.stored.Store(1 << 40)
	c.do(namespace.Init{})
	c.move(2, second...)
	return c
}

func (c *cluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// pass lets virtual time pass.
func (c *cluster) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// move moves subgroups, and records the layout.
func (c *cluster) move(to ids.Group, subs ...ids.Subgroup) {
	if len(subs) > 0 {
		c.Move(to, subs...)
	}
	c.must(registry.Update(c.Context(), c.client, placement.LayoutKey, func(l *placement.Layout) (*placement.Layout, error) {
		next := &placement.Layout{Born: c.born, Owner: c.Router(1).Routes().Owner, Groups: []placement.Group{{ID: 1}, {ID: 2}}}
		if next.LastMove = 1; l != nil {
			next.LastMove = l.LastMove + 1
		}
		return next, nil
	}))
}

func (c *cluster) owner(sub ids.Subgroup) *group.Replica {
	return c.Replica(c.Router(1).Routes().Owner[sub])
}

func (c *cluster) latest(sub ids.Subgroup) index.Reader {
	return c.owner(sub).Index.At(sub, hlc.Latest)
}

// try applies an operation durably, a little later than the one before.
func (c *cluster) try(sub ids.Subgroup, op, data []byte) shards.Result {
	c.Helper()
	time.Sleep(time.Millisecond)
	r := c.Router(ids.NodeID(c.owner(sub).ID))
	call, err := r.Foreground().Submit(c.Context(), sub, op, data, router.SubmitOptions{})
	c.must(err)
	result, err := call.Wait(c.Context())
	c.must(err)
	c.must(r.Sync(c.Context()))
	return result
}

// submit is try for an operation that must succeed.
func (c *cluster) submit(sub ids.Subgroup, op, data []byte) shards.Result {
	c.Helper()
	result := c.try(sub, op, data)
	if result.Kind != errs.OK {
		c.Fatalf("an operation on subgroup %d has failed: %v", sub, result.Kind)
	}
	return result
}

func (c *cluster) do(op namespace.Op) shards.Result {
	c.Helper()
	return c.submit(ids.Namespace, op.Encode(), nil)
}

// collect runs the garbage collectors of both groups.
func (c *cluster) collect() {
	for _, g := range groups {
		c.collectIn(g, nil)
	}
}

// erase removes every dead byte from the logs of both groups, as the nodes do after a purge.
func (c *cluster) erase() {
	for _, g := range groups {
		e := c.Replica(g).Engine.GC().NewErasure(nil)
		for runs := 0; !e.Done; runs++ {
			if runs == 10 {
				c.Fatalf("the erasure in group %d is stuck", g)
			}
			c.must(c.Replica(g).Engine.Sync(c.Context()))
			c.collectIn(g, e)
			c.pass(time.Second)
		}
	}
}

func (c *cluster) collectIn(g ids.Group, e *gc.Erasure) {
	run := c.Replica(g).Engine.GC().Begin(c.latest(ids.Namespace), func(int) error { return nil })
	for more := run != nil; more; {
		run.Thorough = true
		run.Erasure = e
		var err error
		more, err = run.Next(c.Context())
		c.must(err)
	}
}

var settings = control.BackupSettings{
	Target: "/target", Recipients: []string{key.Recipient().String()}, Interval: time.Minute, Keep: 1000 * time.Hour,
}

// startShippers starts the shippers of both nodes, with a store.
func (c *cluster) startShippers(s *memStore) {
	c.store = s
	for _, g := range groups {
		c.startShipper(g)
		c.Cleanup(func() { c.stops[g]() })
	}
	synctest.Wait()
}

// startBackup starts a backup to a new store.
func (c *cluster) startBackup(s control.BackupSettings) {
	c.startShippers(newMemStore())
	c.must(c.shippers[1].Init(c.Context(), s))
	synctest.Wait() // until the first cut is announced
}

// configure changes the settings of the backup.
func (c *cluster) configure(change control.BackupChange) control.BackupChangeReply {
	reply, err := c.shippers[1].Set(c.Context(), change)
	c.must(err)
	return reply
}

func (c *cluster) startShipper(g ids.Group) {
	node, client := ids.NodeID(g), c.registry.NewClient()
	s := shipper.New(shipper.Config{
		Promised: func() dataformat.Format { return dataformat.Current },
		Self:     node, Shards: dataShards, Registry: client, Router: c.Router(node), Logger: slog.New(slog.DiscardHandler),
		Cluster:  func() format.Descriptor { return format.Descriptor{Cluster: "test", Created: c.born} },
		IsLeader: func() bool { return node == 1 }, Nodes: func() (all, running []ids.NodeID) { return nodes, nodes },
		Stored: func() map[ids.Group]int64 { return map[ids.Group]int64{1: c.stored.Load(), 2: c.stored.Load()} },
		Now:    now, Expiry: now, PartBytes: c.partBytes,
		Open: func(store.Location) (store.Store, error) {
			if node == c.unmounted {
				return c.beneath, nil
			}
			return c.store, nil
		},
	})
	ctx, cancel := context.WithCancel(c.Context())
	var running sync.WaitGroup
	replica := c.Replica(g)
	running.Go(func() { client.Run(ctx) })
	running.Go(func() { s.Run(ctx) })
	running.Go(func() { s.Serve(ctx, replica, func() bool { return true }) })
	c.shippers[g], c.stops[g] = s, func() { cancel(); running.Wait() }
}

// restart restarts a node, which forgets its captures and dirty sets.
func (c *cluster) restart(g ids.Group) {
	c.stops[g]()
	c.Restart(g)
	c.startShipper(g)
	synctest.Wait()
}

func (c *cluster) status() *control.Backup {
	synctest.Wait()
	return c.shippers[1].Status()
}

// sync waits until the backup has all changes so far, and returns its state.
func (c *cluster) sync(full bool) *control.Backup {
	c.Helper()
	synctest.Wait()
	want, err := c.shippers[1].Sync(c.Context(), full)
	c.must(err)
	for began := time.Now(); ; {
		b, err := c.shippers[1].Await(c.Context(), want)
		if c.must(err); want.Reached(b) {
			return b
		}
		if time.Since(began) > 10*time.Minute {
			c.Fatalf("the backup is stuck: %+v", b)
		}
	}
}

func open(s *memStore) *archive.Archive {
	patient := store.WithPolicy(s, store.Policy{Patience: archive.Patience})
	return &archive.Archive{Store: patient, Keys: format.Identities{quickKey{}}, InMemory: true}
}

// receive starts what a restore into the cluster needs.
func (c *cluster) receive() (first *intake.Intake) {
	for _, g := range slices.Backward(groups) {
		client := c.registry.NewClient()
		first = &intake.Intake{
			Shards: dataShards, Registry: client, Router: c.Router(ids.NodeID(g)), Logger: slog.New(slog.DiscardHandler),
			IsLeader: func() bool { return g == 1 }, HasBackup: func() bool { return false },
			Self: ids.NodeID(g), Cluster: machines, Room: func() map[ids.Disk]int64 { return map[ids.Disk]int64{0: c.room.Load()} },
		}
		first.Register()
		go client.Run(c.Context())
		go first.Run(c.Context())
	}
	return first
}

// restore restores a moment into a new cluster, in which group 2 owns some shards.
func restore(t *testing.T, a *archive.Archive, at hlc.Timestamp, second ...ids.Subgroup) (*cluster, *archive.Result, error) {
	im, err := a.Load(t.Context(), at)
	if err != nil {
		return nil, nil, err
	}
	defer im.Close()
	c := newCluster(t, second...)
	result, err := im.Restore(t.Context(), c.receive())
	return c, result, err
}
