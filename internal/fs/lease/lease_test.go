package lease_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/lease/leasetest"
	"dfs/internal/fs/outbox"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/router/routertest"
)

// sizes returns what ls -l shows of a directory. All of it must be leased.
func sizes(m *leasetest.Mount, dir ids.Ino) (files int, bytes int64) {
	m.T.Helper()
	namespace.List(m.Applied(0), dir, "", func(_ string, ino ids.Ino, _ namespace.Type) bool {
		if m.Remaining(leasetest.ListingOf(dir)) == 0 || m.Remaining(leasetest.ContentsOf(dir, ino)) == 0 {
			m.T.Fatalf("no lease covers file %d", ino)
		}
		must(namespace.Stat(m.Applied(0), ino))
		a, _ := contents.Stat(m.Applied(ids.ShardOf(ino, leasetest.Shards)), ino)
		files, bytes = files+1, bytes+a.Size
		return true
	})
	return files, bytes
}

var root = leasetest.ListingOf(ids.RootIno)

// LE1: a tree that another mount has written takes a few requests, and later changes of the holder take none to read.
func TestWalkIsCheap(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *leasetest.Mount) {
		var dirs []ids.Ino
		for d := range 20 {
			dirs = append(dirs, writer.Create(ids.RootIno, fmt.Sprint(d), namespace.Directory))
			for f := range 50 {
				if file := writer.Create(dirs[d], fmt.Sprint(f), namespace.Regular); f%10 == 0 {
					writer.AppendTo(dirs[d], file)
				}
			}
		}
		for _, dir := range dirs[:3] {
			reader.Missed(index.NewScope(t.Context()), leasetest.ListingOf(dir), ids.RootIno)
		}
		for _, dir := range dirs {
			if files, bytes := sizes(reader, dir); files != 50 || bytes != 5 {
				t.Fatalf("directory %d has %d files with %d bytes", dir, files, bytes)
			}
		}
		if n := reader.Router.Requests(); n > 25 {
			t.Errorf("1,000 files took %d requests", n)
		}

		reader.AppendTo(dirs[0], reader.Create(dirs[0], "new", namespace.Regular))
		reader.Do(0, namespace.Unlink{Parent: dirs[0], Name: "1"}.Encode())
		before := reader.Router.Requests()
		files, bytes := sizes(reader, dirs[0])
		_, _, err := namespace.Lookup(reader.Applied(0), dirs[0], "absent")
		if n := reader.Router.Requests() - before; files != 50 || bytes != 6 || err != errs.NotFound || n > 0 {
			t.Errorf("after its own changes, the holder finds %d files, %d bytes and %v in %d requests", files, bytes, err, n)
		}
	})
}

// LE1: a walk just after another mount's burst pays for one recall, and then has leases on the directories of the burst.
func TestWalkAfterBurstIsCheap(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *leasetest.Mount) {
		top := writer.Create(ids.RootIno, "top", namespace.Directory)
		burst := []ids.Ino{writer.Create(top, ".git", namespace.Directory)}
		for d := range 10 {
			burst = append(burst, writer.Create(burst[0], fmt.Sprint(d), namespace.Directory))
		}
		for _, dir := range burst {
			op := namespace.Create{Parent: dir, Name: "queued", Mode: namespace.Directory.Mode(), Exclusive: true}
			out, ok, err := writer.WriteBack.Queue(writer.Scope(), outbox.Step{Op: op, Author: ids.Author{Node: writer.ID}})
			if !ok || out.Kind != errs.OK {
				t.Fatalf("the creation in directory %d is not queued: %v, %v", dir, out.Kind, err)
			}
		}
		reader.MustGet(leasetest.ListingOf(top))
		if writer.Stats().Exclusive < len(burst) {
			t.Fatal("a guess has ended the burst")
		}

		before := reader.Router.Requests()
		for _, dir := range burst {
			claim := leasetest.ListingOf(dir)
			for range 20 { // each round is a read as in package state
				if reader.Remaining(claim) == 0 {
					reader.Missed(reader.Scope(), claim, 0)
				}
				if reader.Remaining(claim) == 0 {
					must(0, reader.Router.AwaitLatest(t.Context(), ids.Namespace))
					must(reader.Settle(reader.Scope(), claim))
				}
				if _, _, err := namespace.Lookup(reader.Applied(ids.Namespace), dir, "queued"); err != nil {
					t.Fatalf("directory %d lacks what the writer had queued: %v", dir, err)
				}
			}
		}
		if n := reader.Router.Requests() - before; n > 20 {
			t.Errorf("220 reads took %d requests", n)
		}
	})
}

// LE2 LE3: a recall reaches the holder at once, and a contended directory is left alone for a while.
func TestRecall(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *leasetest.Mount) {
		reader.MustGet(root)
		took := writer.TimeIntent(root)
		if took > 5*time.Millisecond || reader.Recalled.Load() == 0 || reader.Remaining(root) > 0 {
			t.Errorf("after a recall of %v, the holder has %v left", took, reader.Remaining(root))
		}
		writer.Create(ids.RootIno, "f", namespace.Regular)
		if before := reader.Router.Requests(); reader.Gets(root) || reader.Router.Requests() > before+1 {
			t.Error("the holder asks again at once")
		}
		if time.Sleep(time.Minute); reader.Gets(root) {
			t.Error("LE3: an intent was returned while it was in use")
		}
		writer.Release(root)
		time.Sleep(time.Second)
		reader.MustGet(root)
	})
}

// A file that is open for writing keeps only the lease on contents away.
func TestOpenFileLeavesListing(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *leasetest.Mount) {
		created := namespace.Claim{Dir: ids.RootIno, Parts: namespace.Listing | namespace.Contents}
		writer.TimeIntent(created)
		open := leasetest.ContentsOf(ids.RootIno, writer.Create(ids.RootIno, "log", namespace.Regular))
		writer.TimeIntent(open)
		writer.Release(created)
		if reader.MustGet(root); reader.Gets(open) || !writer.TryIntend(open) {
			t.Error("the writer has lost its intent")
		}
	})
}

// LE4: a holder that answers late gives up all leases at once.
func TestLateHolder(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *leasetest.Mount) {
		other := leasetest.ListingOf(writer.Create(ids.RootIno, "d", namespace.Directory))
		reader.MustGet(root)
		reader.MustGet(other)
		slow := sync.OnceFunc(func() { time.Sleep(600 * time.Millisecond) })
		reader.Observe(lease.Observer{Recalled: func([]namespace.Claim) { slow() }})
		if writer.TimeIntent(root) >= namespace.LeaseTerm || reader.Remaining(other) > 0 || writer.TimeIntent(other) > 0 {
			t.Error("the holder has kept a lease")
		}
	})
}

func TestMutualRecall(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, a, b *leasetest.Mount) {
		a.MustGet(root)
		b.MustGet(root)
		other := make(chan time.Duration)
		go func() { other <- a.TimeIntent(root) }()
		if took := max(b.TimeIntent(root), <-other); took > 5*time.Millisecond {
			t.Errorf("the mounts waited for each other for %v", took)
		}
	})
}

// LE2 LE4: a holder that is cut off stops in time, and delays a writer once.
func TestSilentHolder(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *leasetest.Mount) {
		other := leasetest.ListingOf(writer.Create(ids.RootIno, "d", namespace.Directory))
		reader.MustGet(root)
		reader.MustGet(other)
		c.Hold(1, reader.ID)
		if took := writer.TimeIntent(root); took < namespace.RevokeAfter || took > namespace.RevokeAfter+100*time.Millisecond {
			t.Errorf("the writer waited for %v", took)
		}
		if reader.Remaining(root) > 0 || reader.Remaining(other) > 0 {
			t.Error("the holder uses a revoked lease")
		}
		if took := writer.TimeIntent(other); took > 0 {
			t.Errorf("the writer waited again, for %v", took)
		}
		writer.Release(root, other)
		c.Reconnect(1, reader.ID)
		if time.Sleep(10 * time.Second); reader.Gets(other) {
			t.Error("the holder has a lease again")
		}
		time.Sleep(namespace.LeaseBan)
		reader.MustGet(other)
	})
}

// LE2: a holder that reads but cannot answer does not renew, although only one of its leases is recalled.
func TestNoRenewalDuringRecall(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *leasetest.Mount) {
		other := leasetest.ListingOf(writer.Create(ids.RootIno, "d", namespace.Directory))
		reader.MustGet(root)
		reader.MustGet(other)
		reader.Router.SetObserver(group.Observer{Applied: func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) {}})
		reader.Observe(lease.Observer{Recalled: func([]namespace.Claim) { time.Sleep(2 * time.Second) }})
		time.AfterFunc(900*time.Millisecond, func() { reader.Remaining(other) })
		if writer.TimeIntent(root); reader.Remaining(other) > 0 {
			t.Error("the holder uses a revoked lease")
		}
	})
}

// LE1: an operation of the holder may be visible elsewhere before the holder has its result.
func TestOwnOperationInFlight(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, _ *leasetest.Mount) {
		reader.MustGet(root)
		c.Hold(1, reader.ID)
		reader.Submit(0, namespace.SetAttr{Ino: ids.RootIno, Valid: namespace.AttrUID}.Encode())
		if reader.Remaining(root) > 0 {
			t.Error("the lease hides an operation in flight")
		}
	})
}

// LE1: the namespace grants the lease, and the cached rows of another group may be older than that.
func TestContentsNeedReadAfterGrant(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *leasetest.Mount) {
		file := writer.Create(ids.RootIno, "f", namespace.Regular)
		contents.Stat(must(reader.Router.ReadLatest(index.NewScope(t.Context()), ids.ShardOf(file, leasetest.Shards))), file)
		reader.MustGet(root)
		c.Hold(2, reader.ID)
		if writer.AppendTo(ids.RootIno, file); reader.Gets(leasetest.ContentsOf(ids.RootIno, file)) {
			t.Error("the lease covers a row from before the last write")
		}
	})
}

// LE3: an intent outlasts the writes that were submitted under it.
func TestIntentCoversWriteInFlight(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *leasetest.Mount) {
		file := writer.Create(ids.RootIno, "f", namespace.Regular)
		writer.AppendTo(ids.RootIno, file)
		c.Hold(writer.ID, 2)
		writer.Submit(ids.ShardOf(file, leasetest.Shards), contents.Append{Ino: file}.Encode(), []byte("x"))
		if reader.Gets(leasetest.ContentsOf(ids.RootIno, file)) {
			t.Error("a lease was granted while a write was on its way")
		}
	})
}

// LE2: a crash of the whole group must not undo a lease that is in use.
func TestLeaseIsDurable(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, _ *leasetest.Mount) {
		reader.Create(ids.RootIno, "f", namespace.Regular)
		time.Sleep(time.Minute) // just after a session has opened, the engine syncs without being asked
		reader.MustGet(root)
		if p := c.Replica(1).Engine.Progress(); p.Durable < p.Visible {
			t.Errorf("the lease has version %v, and only %v is durable", p.Visible, p.Durable)
		}
	})
}

// A mount that has been idle for a while holds nothing, and sends nothing.
func TestIdleMount(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, m, _ *leasetest.Mount) {
		m.MustGet(root)
		m.AppendTo(ids.RootIno, m.Create(ids.RootIno, "f", namespace.Regular))
		before := m.Router.Requests()
		time.Sleep(2 * time.Minute)
		if n, h := m.Router.Requests()-before, namespace.GetHolding(m.Applied(0), m.ID); h.Dirs > 0 || n > 4 {
			t.Errorf("after %d requests, the mount has %+v", n, h)
		}
	})
}

func TestDisabled(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, _, _ *leasetest.Mount) {
		m := leasetest.NewMount(t, c, 7, true)
		if m.Want(root, 0); m.Gets(root) || m.Router.Requests() > 0 {
			t.Error("the mount has asked for a lease")
		}
	})
}

// A mount reads the inode of each file that it creates. That must take no request, with or without a lease.
func TestNewInodeIsCached(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, _, m *leasetest.Mount) {
		file := m.Create(ids.RootIno, "f", namespace.Regular)
		before := m.Router.Requests()
		if must(namespace.Stat(m.Applied(0), file)); m.Router.Requests() != before {
			t.Error("the inode was fetched")
		}
	})
}

// A lease on which the kernel's cache rests is not returned for being idle.
func TestWantKeepsLease(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, m, _ *leasetest.Mount) {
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
		leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *leasetest.Mount) {
			var dirs []namespace.Claim
			for i := range 10 {
				dirs = append(dirs, leasetest.ListingOf(writer.Create(ids.RootIno, fmt.Sprint(i), namespace.Directory)))
			}
			for _, dir := range dirs {
				reader.MustGet(dir)
			}
			for _, dir := range dirs[1:] {
				time.Sleep(time.Millisecond)
				if !idle && reader.Remaining(dirs[0]) == 0 {
					t.Error("a reader has returned a lease that it keeps using")
				}
				writer.TimeIntent(dir)
			}
			if recalls := reader.Stats().Recalls; idle && recalls != 3 {
				t.Errorf("%d recalls for %d directories", recalls, len(dirs)-1)
			}
		})
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
