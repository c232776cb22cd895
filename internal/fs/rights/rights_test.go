package rights_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/lease/leasetest"
	"dfs/internal/fs/rights"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router/routertest"
)

// A user is a mount that shares files, with an observer that counts its calls.
type user struct {
	*rights.Sharer
	m *leasetest.Mount

	drains, refreshes, drops atomic.Int32
	delay                    atomic.Int64 // of Drain and Refresh, as a time.Duration
}

func newUser(m *leasetest.Mount) *user {
	u := &user{Sharer: m.Sharer(), m: m}
	slowly := func(count *atomic.Int32) func(ids.Ino) error {
		return func(ids.Ino) error {
			time.Sleep(time.Duration(u.delay.Load()))
			count.Add(1)
			return nil
		}
	}
	u.Observe(rights.Observer{
		Drain:       slowly(&u.drains),
		Refresh:     func(ino ids.Ino, _ bool) error { return slowly(&u.refreshes)(ino) },
		DropPages:   func(ids.Ino) { u.drops.Add(1) },
		ExpireAttrs: func([]ids.Ino) {},
	})
	return u
}

func runUsers(t *testing.T, test func(t *testing.T, c *routertest.Cluster, reader, writer *user)) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *leasetest.Mount) {
		test(t, c, newUser(reader), newUser(writer))
	})
}

func fileRef(ino ids.Ino) namespace.FileRef { return namespace.FileRef{Home: ids.RootIno, Ino: ino} }

var shared = fileRef(100)

func (u *user) scope() index.Scope { return index.NewScope(u.m.T.Context()) }

func (u *user) openToRead(f namespace.FileRef) (closed func()) {
	closed = u.Open(f, true)
	must(0, u.Cache(u.scope(), f))
	return closed
}

// write makes the calls around a write, and reports whether that may be buffered.
func (u *user) write(f namespace.FileRef, resizes bool) (buffered bool) {
	must(0, u.BeforeChange(u.scope(), f))
	if u.Remaining(f, namespace.MayBuffer) > 0 {
		return true
	}
	must(0, u.AfterChange(u.scope(), f, resizes))
	return false
}

func (u *user) stat(f namespace.FileRef) { must(0, u.Settle(u.scope(), f, false)) }

// requests returns the number of messages that the mount sends during work.
func (u *user) requests(work func()) uint64 {
	synctest.Wait()
	before := u.m.Router.Requests()
	work()
	synctest.Wait()
	return u.m.Router.Requests() - before
}

func timed(work func()) time.Duration {
	began := time.Now()
	work()
	return time.Since(began)
}

// A file that only one mount uses causes no recall and no message, after the first in its directory.
func TestUnsharedFilesCostNothing(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, other, u *user) {
		other.openToRead(namespace.FileRef{Home: 7, Ino: 8})
		u.write(shared, true)
		sent := u.requests(func() {
			for ino := range ids.Ino(100) {
				f := fileRef(200 + ino)
				closed := u.openToRead(f)
				if !u.write(f, true) {
					t.Fatal("a write is not buffered")
				}
				u.stat(f)
				closed()
			}
		})
		if recalls := u.m.Stats().Recalls + other.m.Stats().Recalls; sent+recalls != 0 {
			t.Errorf("%d messages and %d recalls", sent, recalls)
		}
	})
}

// Mounts that write different files of one directory meet once, and all go on buffering.
func TestNeighboursKeepBuffering(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, a, b *user) {
		a.Open(shared, false)
		a.write(shared, true)
		b.write(fileRef(101), true)
		synctest.Wait()
		recalls := a.m.Stats().Recalls
		for ino := range ids.Ino(20) {
			f := fileRef(200 + ino)
			b.Open(f, false)
			if !b.write(f, true) || !a.write(shared, true) {
				t.Fatal("a write is not buffered")
			}
		}
		if more := a.m.Stats().Recalls + b.m.Stats().Recalls - recalls; more != 0 || a.drains.Load() != 0 {
			t.Errorf("%d further recalls, %d drains", more, a.drains.Load())
		}
	})
}

// LE8 LE9: the whole life of a shared file.
func TestSharingBeginsAndEnds(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *user) {
		writer.Open(shared, false)
		writer.write(shared, true)
		writer.delay.Store(int64(10 * time.Millisecond))
		reader.delay.Store(int64(10 * time.Millisecond))
		closed := reader.openToRead(shared)
		if writer.drains.Load() != 1 {
			t.Fatal("the reader has not waited for the buffered writes")
		}
		expect := func(what string, resizes bool, want int32) {
			t.Helper()
			buffered := writer.write(shared, resizes)
			if got := reader.refreshes.Swap(0); buffered || got != want {
				t.Errorf("%s: buffered: %v; %d refreshes, want %d", what, buffered, got, want)
			}
		}
		expect("an overwrite after a read", false, 1)
		expect("a second overwrite", false, 0)
		if sent := writer.requests(func() { expect("a third overwrite", false, 0) }); sent != 0 {
			t.Errorf("a reader without pages costs the writer %d messages", sent)
		}
		expect("an append", true, 1)
		must(0, reader.Cache(reader.scope(), shared))
		expect("an overwrite after another read", false, 1)

		closed()
		for range 5 {
			time.Sleep(800 * time.Millisecond)
			writer.write(shared, false)
		}
		if !writer.write(shared, false) {
			t.Error("the writer does not buffer again")
		}
	})
}

// LE10: a reader that is cut off drops its pages in time, and delays a writer once.
func TestSilentReader(t *testing.T) {
	runUsers(t, func(t *testing.T, c *routertest.Cluster, reader, writer *user) {
		reader.openToRead(shared)
		time.Sleep(10 * time.Second)
		if reader.drops.Load() != 0 {
			t.Error("an idle reader has lost its pages")
		}
		c.Hold(1, reader.m.ID)
		took := timed(func() { writer.write(shared, true) })
		if took < namespace.RevokeAfter || took > namespace.RevokeAfter+250*time.Millisecond {
			t.Errorf("the writer waited for %v", took)
		}
		if reader.drops.Load() != 1 {
			t.Error("the reader has kept its pages")
		}
		if took := timed(func() { writer.write(shared, true) }); took > 0 {
			t.Errorf("the writer waited again, for %v", took)
		}
		c.Reconnect(1, reader.m.ID)
		time.Sleep(3 * time.Second)
		reader.refreshes.Store(0)
		writer.write(shared, true)
		if reader.refreshes.Load() != 1 {
			t.Error("the reader has not got its rights back")
		}
	})
}

// The end of the term spares the pages of a slow read, but only for a while, and no other file.
func TestPagesOfSlowRead(t *testing.T) {
	runUsers(t, func(t *testing.T, c *routertest.Cluster, reader, _ *user) {
		const took = 3 * time.Second
		expect := func(after time.Duration, want int32) {
			t.Helper()
			time.Sleep(after)
			if got := reader.drops.Load(); got != want {
				t.Errorf("%d drops, want %d", got, want)
			}
		}
		reader.openToRead(shared)
		reader.openToRead(fileRef(101))
		reader.Fetched(fileRef(101), 0, time.Minute)
		time.Sleep(2 * namespace.LeaseTerm) // the link is free again
		reader.Fetched(shared, 0, took)
		c.Hold(1, reader.m.ID)
		expect(took, 1)
		expect(took+time.Second, 2)
		reader.Fetched(shared, 0, 0) // this read was in progress during the drop
		expect(time.Second, 3)
		c.Reconnect(1, reader.m.ID)
	})
}

// LE9: a read that was in progress when its mount lost its rights may have missed a write that has returned.
func TestReadDuringRevocation(t *testing.T) {
	runUsers(t, func(t *testing.T, c *routertest.Cluster, reader, writer *user) {
		reader.openToRead(shared)
		time.Sleep(time.Second)
		losses := reader.Losses()
		c.Hold(1, reader.m.ID)
		writer.write(shared, true)
		c.Reconnect(1, reader.m.ID)
		time.Sleep(3 * time.Second)
		if !reader.Fetched(shared, reader.Losses(), 0) || reader.Fetched(shared, losses, time.Minute) {
			t.Error("exactly the read from before the revocation must be repeated")
		}
		drops := reader.drops.Load()
		c.Hold(1, reader.m.ID)
		time.Sleep(2 * namespace.LeaseTerm)
		if reader.drops.Load() == drops {
			t.Error("the rejected read has made the pages outlive the term")
		}
		c.Reconnect(1, reader.m.ID)
	})
}

// LE9: a mount with thousands of open files needs many rounds to give up its directory. It answers meanwhile, and
// keeps its rights to all those files.
func TestRecallAmongManyOpenFiles(t *testing.T) {
	runUsers(t, func(t *testing.T, c *routertest.Cluster, reader, writer *user) {
		const files = 16 * namespace.MaxClaims
		for i := range ids.Ino(files) {
			reader.openToRead(fileRef(shared.Ino + i))
		}
		c.Delay(1, reader.m.ID, namespace.RevokeAfter/8)
		for i, ino := range []ids.Ino{shared.Ino + files - 1, shared.Ino + files - 2, shared.Ino} {
			if writer.write(fileRef(ino), true) || int(reader.refreshes.Load()) != i+1 {
				t.Errorf("the write to file %d has returned without a refresh", ino)
			}
		}
		time.Sleep(10 * time.Second)
		writer.write(fileRef(shared.Ino+files-3), true)
		if reader.Losses() != 0 || reader.refreshes.Load() != 4 {
			t.Error("the reader has lost its rights")
		}
	})
}

// LE8: a writer drains a file that the split of its directory has not reached yet.
func TestDrainAmongManyOpenFiles(t *testing.T) {
	runUsers(t, func(t *testing.T, c *routertest.Cluster, other, writer *user) {
		const files = 16 * namespace.MaxClaims
		for i := range ids.Ino(files) {
			writer.Open(fileRef(shared.Ino+i), false)
		}
		writer.write(shared, true)
		writer.delay.Store(int64(namespace.RevokeAfter / 2))
		c.Delay(1, writer.m.ID, namespace.RevokeAfter/8)
		for i := range 2 {
			f := fileRef(shared.Ino + files - 1 - ids.Ino(i))
			other.stat(f)
			if int(writer.drains.Load()) != i+1 || writer.Remaining(f, namespace.MayBuffer) > 0 {
				t.Errorf("the writer may still have buffered writes to file %d", f.Ino)
			}
		}
	})
}

// LE10: a reader that answers late or never, and keeps coming back, cannot take much of a writer's time.
func TestHostileReader(t *testing.T) {
	for _, delay := range []time.Duration{time.Second, 20 * time.Second} {
		runUsers(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *user) {
			reader.delay.Store(int64(delay))
			var lost time.Duration
			for range 100 {
				reader.openToRead(shared)
				lost += timed(func() { writer.write(shared, true) })
				time.Sleep(100 * time.Millisecond)
			}
			if lost > 12*time.Second {
				t.Errorf("with answers after %v, the writer has lost %v", delay, lost)
			}
		})
	}
}

// LE9: a mount that has not answered a recall may lose all its rights, so it must not renew them.
func TestNoRightsDuringLateAnswer(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *user) {
		reader.openToRead(shared)
		reader.delay.Store(int64(5 * time.Second))
		go writer.write(shared, true)
		time.Sleep(namespace.LeaseTerm + 50*time.Millisecond)
		if reader.Remaining(shared, namespace.CachesSize) > 0 {
			t.Error("the reader has renewed its term")
		}
		time.Sleep(time.Second)
	})
}

// LE10: a writer on a slow link keeps its rights while it drains, but not for ever. After such a
// delay, the writer may not buffer for a while.
func TestDrainingWriter(t *testing.T) {
	for _, delay := range []time.Duration{8 * time.Second, 2 * namespace.MaxStall} {
		runUsers(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *user) {
			writer.Open(shared, false)
			writer.write(shared, true)
			writer.delay.Store(int64(delay))
			want := min(delay, namespace.MaxStall)
			if took := timed(func() { reader.stat(shared) }); took < want || took > want+time.Second {
				t.Errorf("the reader has waited for %v, want %v", took, want)
			}
			time.Sleep(delay - want + time.Second)
			other := namespace.FileRef{Home: 7, Ino: 8}
			writer.Open(other, false)
			if writer.write(other, true) {
				t.Error("the writer can delay readers again at once")
			}
		})
	}
}

// LE8: a snapshot waits for every file that another mount buffers. However slow that mount is, it keeps its rights.
func TestSettleAll(t *testing.T) {
	for delay, snapshots := range map[time.Duration]int{time.Second: 20, 8 * time.Second: 2, 2 * namespace.MaxStall: 1} {
		runUsers(t, func(t *testing.T, _ *routertest.Cluster, taker, writer *user) {
			writer.openToRead(fileRef(101))
			must(0, taker.SettleAll(taker.scope()))
			if writer.m.Stats().Recalls != 0 {
				t.Error("a mount that only reads got a recall")
			}
			files := []namespace.FileRef{{Home: 5, Ino: 6}, {Home: 7, Ino: 8}}
			for _, f := range files {
				writer.Open(f, false)
				writer.write(f, true)
			}
			writer.delay.Store(int64(delay))
			for range snapshots {
				want := min(delay, namespace.MaxStall)
				took := timed(func() { must(0, taker.SettleAll(taker.scope())) })
				if took < want || took > want+time.Second {
					t.Fatalf("the snapshot has waited for %v, want %v", took, want)
				}
				time.Sleep(2 * (delay - want))
				if drains := writer.drains.Swap(0); int(drains) != len(files) || !writer.write(files[0], true) {
					t.Fatalf("delay %v: %d drains, or the writer has lost its rights", delay, drains)
				}
			}
		})
	}
}

// A drain that is in progress may have missed writes, so the snapshots that begin meanwhile share one more.
func TestOverlappingSnapshots(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, taker, writer *user) {
		const delay = 100 * time.Millisecond
		writer.Open(shared, false)
		writer.write(shared, true)
		writer.delay.Store(int64(delay))
		var snapshots sync.WaitGroup
		for range 5 {
			snapshots.Go(func() {
				if took := timed(func() { must(0, taker.SettleAll(taker.scope())) }); took < delay {
					t.Errorf("a snapshot has waited for only %v", took)
				}
			})
			time.Sleep(delay / 10)
		}
		snapshots.Wait()
		if got := writer.drains.Load(); got != 2 {
			t.Errorf("%d drains, want 2", got)
		}
	})
}

// LE10: a dead writer delays only one snapshot.
func TestSettleAllWithDeadWriter(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, taker, dead *user) {
		dead.Open(shared, false)
		dead.write(shared, true)
		dead.m.Router.Close()
		for _, want := range []time.Duration{namespace.RevokeAfter, 0} {
			if took := timed(func() { must(0, taker.SettleAll(taker.scope())) }); took < want || took > want+time.Second/2 {
				t.Errorf("the snapshot has waited for %v, want %v", took, want)
			}
		}
	})
}

// The rights of a mount that has died do not keep a writer from buffering for ever.
func TestDeadUserIsForgotten(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, dead, writer *user) {
		writer.Open(shared, false)
		writer.write(shared, true)
		dead.stat(shared)
		dead.m.Router.Close()
		for range 5 {
			time.Sleep(time.Second)
			writer.write(shared, true)
		}
		if !writer.write(shared, true) {
			t.Error("the writer does not buffer again")
		}
	})
}

// A recall of a directory with more open files than one operation can name loses none of them.
func TestSplitOfManyFiles(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *user) {
		const files = 2*namespace.MaxClaims + 1
		for ino := range ids.Ino(files) {
			reader.openToRead(fileRef(200 + ino))
		}
		for _, ino := range []ids.Ino{0, files - 1, files / 2} {
			writer.write(fileRef(200+ino), false)
		}
		if got := reader.refreshes.Load(); got != 3 {
			t.Errorf("%d refreshes, want 3", got)
		}
	})
}

// LE8 LE9: a mount without leases respects the rights of others, and delays nobody.
func TestMountWithoutRights(t *testing.T) {
	runUsers(t, func(t *testing.T, c *routertest.Cluster, _, other *user) {
		u := newUser(leasetest.NewMount(t, c, 10, true))
		other.openToRead(shared)
		other.write(shared, true)
		synctest.Wait()
		u.openToRead(shared)
		if u.write(shared, true) || other.drains.Load() != 1 || other.refreshes.Load() != 1 {
			t.Errorf("%d drains and %d refreshes", other.drains.Load(), other.refreshes.Load())
		}
		other.write(shared, true)
		if u.m.Stats().Recalls != 0 {
			t.Error("the mount had rights")
		}
	})
}

// A mount notices that a crash has lost its rights, and takes them again.
func TestRightsAfterPowerCut(t *testing.T) {
	runUsers(t, func(t *testing.T, c *routertest.Cluster, reader, writer *user) {
		reader.openToRead(namespace.FileRef{Home: 7, Ino: 8})
		c.Calm(1)
		reader.openToRead(shared)
		c.LoseTail(1)
		time.Sleep(3 * time.Second)
		writer.write(shared, true)
		if reader.refreshes.Load() != 1 {
			t.Error("the write has not waited for the reader")
		}
	})
}

// LE8: stat(2) waits for a writer that has the rights to a single file.
func TestStatRecallsSingleFile(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *user) {
		writer.Open(shared, false)
		writer.write(shared, true)
		reader.stat(fileRef(101))
		reader.stat(shared)
		if writer.drains.Load() != 1 {
			t.Error("the writer has not drained the file")
		}
	})
}

// LE10: a writer waits for a reader that is being upgraded. A hostile reader cannot keep claiming that.
func TestPausingReader(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *user) {
		reader.delay.Store(int64(namespace.MaxPause + time.Second))
		for _, want := range []time.Duration{namespace.MaxPause, namespace.MaxPause, 0} {
			reader.openToRead(shared)
			reader.AnnouncePause()
			must(0, reader.m.ReturnAll(t.Context()))
			if took := timed(func() { writer.write(shared, true) }); took < want || took > want+time.Second/2 {
				t.Errorf("the writer has waited for %v, want %v", took, want)
			}
			time.Sleep(2 * time.Second)
		}
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
