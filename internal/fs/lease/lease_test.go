package lease_test

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/lease"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/shards/statemachine"
)

const shards = 2

// machine is the filesystem with one more operation, declareLoss, which stands for the rewind of a shard.
type machine struct{ fsmachine.Machine }

const declareLoss = "declare a loss"

func (m machine) Validate(f dataformat.Format, sub ids.Subgroup, op []byte) error {
	if string(op) == declareLoss {
		return nil
	}
	return m.Machine.Validate(f, sub, op)
}

func (m machine) Apply(
	f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	if string(op) == declareLoss {
		contents.DeclareLoss(w, at-1, at, namespace.MaxReserved)
		return errs.OK, nil
	}
	return m.Machine.Apply(f, w, sub, at, op, data)
}

// A mount is a router without replicas, and its leases.
type mount struct {
	*lease.Holder
	t        *testing.T
	id       ids.NodeID
	router   *router.Router
	recalled atomic.Int32 // calls of Observer.Recalled
}

// run runs a test in virtual time, with the namespace on node 1, the data on node 2, and two mounts.
func run(t *testing.T, test func(t *testing.T, c *routertest.Cluster, reader, writer *mount)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // until the holders have noticed the end of their routers
		c := routertest.New(t, routertest.Config{
			App: machine{}, Shards: shards, Groups: 2, Router: router.Config{Query: fsstore.Query},
		})
		c.Move(2, 1, 2)
		reader, writer := newMount(t, c, 8, false), newMount(t, c, 9, false)
		writer.do(ids.Namespace, namespace.Init{}.Encode())
		test(t, c, reader, writer)
	})
}

func newMount(t *testing.T, c *routertest.Cluster, id ids.NodeID, disabled bool) *mount {
	m, began := &mount{t: t, id: id, router: c.Router(id)}, time.Now()
	m.Holder = lease.New(lease.Config{
		Router: m.router, Self: namespace.Holder{Node: id, Incarnation: m.router.Incarnation()}, Shards: shards,
		Monotonic: func() time.Duration { return time.Since(began) }, Disabled: disabled,
		WriteBack: !disabled, Physical: func() hlc.Timestamp { return hlc.FromTime(time.Now()) },
	})
	m.Observe(lease.Observer{Granted: func() {}, Recalled: func([]namespace.Claim) { m.recalled.Add(1) }})
	m.router.SetObserver(group.Observer{Applied: m.OnApply, Acknowledged: func(ids.Subgroup, []byte) {}})
	return m
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (m *mount) submit(sub ids.Subgroup, op []byte, data ...[]byte) *router.Call {
	if sub == ids.Namespace {
		op = namespace.WithAuthor(op, ids.Author{Node: m.id})
	}
	return must(m.router.Foreground().Submit(m.t.Context(), sub, op, slices.Concat(data...), router.SubmitOptions{}))
}

func (m *mount) do(sub ids.Subgroup, op []byte, data ...[]byte) []byte {
	m.t.Helper()
	res := must(m.submit(sub, op, data...).Wait(m.t.Context()))
	if res.Kind != errs.OK {
		m.t.Fatal(res.Kind)
	}
	return res.Body
}

func (m *mount) create(dir ids.Ino, name string, t namespace.Type) ids.Ino {
	m.t.Helper()
	op := namespace.Create{Parent: dir, Name: name, Mode: t.Mode()}
	return must(namespace.DecodeCreateResult(m.do(ids.Namespace, op.Encode()))).Ino
}

// intend takes an intent, and returns how long that took.
func (m *mount) intend(c namespace.Claim) time.Duration {
	began := time.Now()
	must(0, m.Intend(m.t.Context(), c))
	return time.Since(began)
}

func (m *mount) appendTo(dir, file ids.Ino) {
	m.intend(contentsOf(dir, file))
	defer m.Release(contentsOf(dir, file))
	m.do(ids.ShardOf(file, shards), contents.Append{Ino: file}.Encode(), []byte("x"))
}

// gets misses a lease often enough to earn it, and reports whether the mount has it then.
func (m *mount) gets(c namespace.Claim) bool {
	for range 10 {
		if m.Remaining(c) == 0 {
			m.Missed(index.NewScope(m.t.Context()), c, 0)
		}
	}
	synctest.Wait()
	return m.Remaining(c) > 0
}

func (m *mount) mustGet(c namespace.Claim) {
	m.t.Helper()
	if !m.gets(c) {
		m.t.Fatalf("no lease on %+v", c)
	}
}

func (m *mount) applied(sub ids.Subgroup) index.Reader {
	return m.router.Applied(index.NewScope(m.t.Context()), sub)
}

// sizes returns what ls -l shows of a directory. All of it must be leased.
func (m *mount) sizes(dir ids.Ino) (files int, bytes int64) {
	m.t.Helper()
	namespace.List(m.applied(0), dir, "", func(_ string, ino ids.Ino, _ namespace.Type) bool {
		if m.Remaining(listingOf(dir)) == 0 || m.Remaining(contentsOf(dir, ino)) == 0 {
			m.t.Fatalf("no lease covers file %d", ino)
		}
		must(namespace.Stat(m.applied(0), ino))
		a, _ := contents.Stat(m.applied(ids.ShardOf(ino, shards)), ino)
		files, bytes = files+1, bytes+a.Size
		return true
	})
	return files, bytes
}

func listingOf(dir ids.Ino) namespace.Claim {
	return namespace.Claim{Dir: dir, Parts: namespace.Listing, For: dir}
}

func contentsOf(dir, file ids.Ino) namespace.Claim {
	return namespace.Claim{Dir: dir, Parts: namespace.Contents, For: file}
}

var root = listingOf(ids.RootIno)

// LE1: a tree that another mount has written takes a few requests, and later changes of the holder take none to read.
func TestWalkIsCheap(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *mount) {
		var dirs []ids.Ino
		for d := range 20 {
			dirs = append(dirs, writer.create(ids.RootIno, fmt.Sprint(d), namespace.Directory))
			for f := range 50 {
				if file := writer.create(dirs[d], fmt.Sprint(f), namespace.Regular); f%10 == 0 {
					writer.appendTo(dirs[d], file)
				}
			}
		}
		for _, dir := range dirs[:3] {
			reader.Missed(index.NewScope(t.Context()), listingOf(dir), ids.RootIno)
		}
		for _, dir := range dirs {
			if files, bytes := reader.sizes(dir); files != 50 || bytes != 5 {
				t.Fatalf("directory %d has %d files with %d bytes", dir, files, bytes)
			}
		}
		if n := reader.router.Requests(); n > 25 {
			t.Errorf("1,000 files took %d requests", n)
		}

		reader.appendTo(dirs[0], reader.create(dirs[0], "new", namespace.Regular))
		reader.do(0, namespace.Unlink{Parent: dirs[0], Name: "1"}.Encode())
		before := reader.router.Requests()
		files, bytes := reader.sizes(dirs[0])
		_, _, err := namespace.Lookup(reader.applied(0), dirs[0], "absent")
		if n := reader.router.Requests() - before; files != 50 || bytes != 6 || err != errs.NotFound || n > 0 {
			t.Errorf("after its own changes, the holder finds %d files, %d bytes and %v in %d requests", files, bytes, err, n)
		}
	})
}

// LE2 LE3: a recall reaches the holder at once, and a contended directory is left alone for a while.
func TestRecall(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *mount) {
		reader.mustGet(root)
		took := writer.intend(root)
		if took > 5*time.Millisecond || reader.recalled.Load() == 0 || reader.Remaining(root) > 0 {
			t.Errorf("after a recall of %v, the holder has %v left", took, reader.Remaining(root))
		}
		writer.create(ids.RootIno, "f", namespace.Regular)
		if before := reader.router.Requests(); reader.gets(root) || reader.router.Requests() > before+1 {
			t.Error("the holder asks again at once")
		}
		if time.Sleep(time.Minute); reader.gets(root) {
			t.Error("LE3: an intent was returned while it was in use")
		}
		writer.Release(root)
		time.Sleep(time.Second)
		reader.mustGet(root)
	})
}

// A file that is open for writing keeps only the lease on contents away.
func TestOpenFileLeavesListing(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *mount) {
		created := namespace.Claim{Dir: ids.RootIno, Parts: namespace.Listing | namespace.Contents}
		writer.intend(created)
		open := contentsOf(ids.RootIno, writer.create(ids.RootIno, "log", namespace.Regular))
		writer.intend(open)
		writer.Release(created)
		if reader.mustGet(root); reader.gets(open) || !writer.TryIntend(open) {
			t.Error("the writer has lost its intent")
		}
	})
}

// LE4: a holder that answers late gives up all leases at once.
func TestLateHolder(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *mount) {
		other := listingOf(writer.create(ids.RootIno, "d", namespace.Directory))
		reader.mustGet(root)
		reader.mustGet(other)
		slow := sync.OnceFunc(func() { time.Sleep(600 * time.Millisecond) })
		reader.Observe(lease.Observer{Recalled: func([]namespace.Claim) { slow() }})
		if writer.intend(root) >= namespace.LeaseTerm || reader.Remaining(other) > 0 || writer.intend(other) > 0 {
			t.Error("the holder has kept a lease")
		}
	})
}

func TestMutualRecall(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, a, b *mount) {
		a.mustGet(root)
		b.mustGet(root)
		other := make(chan time.Duration)
		go func() { other <- a.intend(root) }()
		if took := max(b.intend(root), <-other); took > 5*time.Millisecond {
			t.Errorf("the mounts waited for each other for %v", took)
		}
	})
}

// LE2 LE4: a holder that is cut off stops in time, and delays a writer once.
func TestSilentHolder(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *mount) {
		other := listingOf(writer.create(ids.RootIno, "d", namespace.Directory))
		reader.mustGet(root)
		reader.mustGet(other)
		c.Hold(1, reader.id)
		if took := writer.intend(root); took < namespace.RevokeAfter || took > namespace.RevokeAfter+100*time.Millisecond {
			t.Errorf("the writer waited for %v", took)
		}
		if reader.Remaining(root) > 0 || reader.Remaining(other) > 0 {
			t.Error("the holder uses a revoked lease")
		}
		if took := writer.intend(other); took > 0 {
			t.Errorf("the writer waited again, for %v", took)
		}
		writer.Release(root, other)
		c.Reconnect(1, reader.id)
		if time.Sleep(10 * time.Second); reader.gets(other) {
			t.Error("the holder has a lease again")
		}
		time.Sleep(namespace.LeaseBan)
		reader.mustGet(other)
	})
}

// LE2: a holder that reads but cannot answer does not renew, although only one of its leases is recalled.
func TestNoRenewalDuringRecall(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *mount) {
		other := listingOf(writer.create(ids.RootIno, "d", namespace.Directory))
		reader.mustGet(root)
		reader.mustGet(other)
		reader.router.SetObserver(group.Observer{Applied: func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) {}})
		reader.Observe(lease.Observer{Recalled: func([]namespace.Claim) { time.Sleep(2 * time.Second) }})
		time.AfterFunc(900*time.Millisecond, func() { reader.Remaining(other) })
		if writer.intend(root); reader.Remaining(other) > 0 {
			t.Error("the holder uses a revoked lease")
		}
	})
}

// LE1: an operation of the holder may be visible elsewhere before the holder has its result.
func TestOwnOperationInFlight(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, reader, _ *mount) {
		reader.mustGet(root)
		c.Hold(1, reader.id)
		reader.submit(0, namespace.SetAttr{Ino: ids.RootIno, Valid: namespace.AttrUID}.Encode())
		if reader.Remaining(root) > 0 {
			t.Error("the lease hides an operation in flight")
		}
	})
}

// LE1: the namespace grants the lease, and the cached rows of another group may be older than that.
func TestContentsNeedReadAfterGrant(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *mount) {
		file := writer.create(ids.RootIno, "f", namespace.Regular)
		contents.Stat(must(reader.router.ReadLatest(index.NewScope(t.Context()), ids.ShardOf(file, shards))), file)
		reader.mustGet(root)
		c.Hold(2, reader.id)
		if writer.appendTo(ids.RootIno, file); reader.gets(contentsOf(ids.RootIno, file)) {
			t.Error("the lease covers a row from before the last write")
		}
	})
}

// LE3: an intent outlasts the writes that were submitted under it.
func TestIntentCoversWriteInFlight(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *mount) {
		file := writer.create(ids.RootIno, "f", namespace.Regular)
		writer.appendTo(ids.RootIno, file)
		c.Hold(writer.id, 2)
		writer.submit(ids.ShardOf(file, shards), contents.Append{Ino: file}.Encode(), []byte("x"))
		if reader.gets(contentsOf(ids.RootIno, file)) {
			t.Error("a lease was granted while a write was on its way")
		}
	})
}

// LE2: a crash of the whole group must not undo a lease that is in use.
func TestLeaseIsDurable(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, reader, _ *mount) {
		reader.create(ids.RootIno, "f", namespace.Regular)
		time.Sleep(time.Minute) // just after a session has opened, the engine syncs without being asked
		reader.mustGet(root)
		if p := c.Replica(1).Engine.Progress(); p.Durable < p.Visible {
			t.Errorf("the lease has version %v, and only %v is durable", p.Visible, p.Durable)
		}
	})
}

// A mount that has been idle for a while holds nothing, and sends nothing.
func TestIdleMount(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, m, _ *mount) {
		m.mustGet(root)
		m.appendTo(ids.RootIno, m.create(ids.RootIno, "f", namespace.Regular))
		before := m.router.Requests()
		time.Sleep(2 * time.Minute)
		if n, h := m.router.Requests()-before, namespace.GetHolding(m.applied(0), m.id); h.Dirs > 0 || n > 4 {
			t.Errorf("after %d requests, the mount has %+v", n, h)
		}
	})
}

func TestDisabled(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, _, _ *mount) {
		m := newMount(t, c, 7, true)
		if m.Want(root, 0); m.gets(root) || m.router.Requests() > 0 {
			t.Error("the mount has asked for a lease")
		}
	})
}

// A mount reads the inode of each file that it creates. That must take no request, with or without a lease.
func TestNewInodeIsCached(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, _, m *mount) {
		file := m.create(ids.RootIno, "f", namespace.Regular)
		before := m.router.Requests()
		if must(namespace.Stat(m.applied(0), file)); m.router.Requests() != before {
			t.Error("the inode was fetched")
		}
	})
}

// A lease on which the kernel's cache rests is not returned for being idle.
func TestWantKeepsLease(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, m, _ *mount) {
		m.Want(root, time.Hour)
		time.Sleep(time.Second)
		m.Want(root, 5*time.Minute)
		m.Remaining(root)
		for _, want := range []int{1, 0} {
			if time.Sleep(4 * time.Minute); m.Stats().Leases != want {
				t.Errorf("%d leases, want %d", m.Stats().Leases, want)
			}
		}
	})
}

// A writer that works through a tree waits for three recalls if the reader is idle. A reader that is
// still at work keeps its other leases.
func TestIdleReaderGivesWay(t *testing.T) {
	for _, idle := range []bool{true, false} {
		run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *mount) {
			var dirs []namespace.Claim
			for i := range 10 {
				dirs = append(dirs, listingOf(writer.create(ids.RootIno, fmt.Sprint(i), namespace.Directory)))
			}
			for _, dir := range dirs {
				reader.mustGet(dir)
			}
			for _, dir := range dirs[1:] {
				time.Sleep(time.Millisecond)
				if !idle && reader.Remaining(dirs[0]) == 0 {
					t.Error("a reader has returned a lease that it keeps using")
				}
				writer.intend(dir)
			}
			if recalls := reader.Stats().Recalls; idle && recalls != 3 {
				t.Errorf("%d recalls for %d directories", recalls, len(dirs)-1)
			}
		})
	}
}
