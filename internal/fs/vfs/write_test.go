package vfs_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/sched"
)

// OX1: small writes are merged while an earlier one is in flight, and later operations do not
// overtake them.
func TestSmallWritesAreMerged(t *testing.T) {
	for op, flags := range map[string]uint32{"Write": unix.O_RDWR, "Append": unix.O_RDWR | unix.O_APPEND} {
		fs := vfstest.NewMount(t)
		h, other := fs.CreateFile("f", flags), fs.CreateFile("other", unix.O_RDWR)
		var text string
		write := func(s string) {
			t.Helper()
			must(t, fs.WriteText(h, int64(len(text)), s))
			text += s
		}
		fs.Cluster.Hold(true)
		fs.Waits.Store(0)
		for i := range 10 {
			write(fmt.Sprintf("line %d\n", i))
		}
		if got := fs.Cluster.QueuedWrites(); got != op+"(7)" {
			t.Errorf("submitted after ten writes: %s, want only the first", got)
		}
		must(t, fs.WriteText(other, 0, "later"))
		want := op + "(7) " + op + "(63) Write(5)"
		if got := fs.Cluster.QueuedWrites(); got != want || fs.Waits.Load() != 0 {
			t.Errorf("OX1: submitted with %d waits: %s\nwant %s", fs.Waits.Load(), got, want)
		}
		write(large)
		write("small")
		write("er")
		if got := fs.Cluster.QueuedWrites(); got != fmt.Sprintf("%s %s(%d)", want, op, len(large)) {
			t.Errorf("want the large write submitted and the small ones buffered, got %s", got)
		}
		fs.Cluster.Hold(false)
		vfstest.Eventually(t, "the last writes are sent in the background", h.File.Idle)
		if got := fs.Text(h); got != text {
			t.Errorf("U7: the file has %d bytes, want %d", len(got), len(text))
		}
	}
}

// Writes at scattered offsets are merged into one WriteMany.
func TestScatteredWritesAreMerged(t *testing.T) {
	fs := vfstest.NewMount(t)
	h, want := fs.CreateFile("f", unix.O_RDWR), make([]byte, 5000)
	put := func(off int, s string) {
		t.Helper()
		copy(want[off:], s)
		must(t, fs.WriteText(h, int64(off), s))
	}
	put(4999, "e")
	vfstest.Eventually(t, "the write is delivered", h.File.Idle)
	fs.Cluster.Hold(true)
	put(0, "first")
	for i := range outbox.MaxMergedParts + 1 {
		put(i*7919%4999, "x")
		put(i*7919%4999+1, "y")
	}
	if got := fs.Cluster.QueuedWrites(); got != fmt.Sprintf("Write(5) WriteMany(%d)", 2*outbox.MaxMergedParts) {
		t.Errorf("submitted: %s", got)
	}
	fs.Cluster.Hold(false)
	if fs.Text(h) != string(want) {
		t.Error("wrong contents")
	}
}

// A write within an open entry's last range replaces those bytes instead of adding to the entry.
func TestOverwritesAreMergedInPlace(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	put := func(off int64, s string) { must(t, fs.WriteText(h, off, s)) }
	put(0, "....................")
	vfstest.Eventually(t, "the write is delivered", h.File.Idle)
	fs.Cluster.Hold(true)
	put(0, "a")
	put(2, "bb")
	put(10, "cccccc")
	put(10, "dddddd")
	put(12, "ee")
	put(15, "ff") // reaches beyond the range
	put(2, "g")   // within an earlier range
	must(t, fs.Cluster.Outbox().Pass(t.Context()))
	if got, want := fs.Cluster.QueuedWrites(), "Write(1) WriteMany(11)"; got != want {
		t.Errorf("submitted %s, want %s", got, want)
	}
	fs.Cluster.Hold(false)
	if got, want := fs.Text(h), "a.gb......ddeedff..."; got != want {
		t.Errorf("the file has %q, want %q", got, want)
	}
}

// closeAndSync has the two calls that wait for a file's writes.
var closeAndSync = map[string]func(*vfstest.Mount, *vfs.Handle) vfs.Pending[struct{}]{
	"close": func(fs *vfstest.Mount, h *vfs.Handle) vfs.Pending[struct{}] { return fs.Flush(fs.Caller(), h, 0) },
	"fsync": func(fs *vfstest.Mount, h *vfs.Handle) vfs.Pending[struct{}] { return fs.Fsync(fs.Caller(), h) },
}

// U7: close and fsync flush buffered writes.
func TestCloseAndFsyncEndMerging(t *testing.T) {
	for name, start := range closeAndSync {
		fs := vfstest.NewMount(t)
		h := fs.CreateFile("f", unix.O_RDWR)
		fs.Cluster.Hold(true)
		for off := range int64(3) {
			must(t, fs.WriteText(h, off, "x"))
		}
		if got := fs.Cluster.QueuedWrites(); got != "Write(1)" {
			t.Errorf("submitted %s, want only the first write", got)
		}
		result := vfstest.Then(start(fs, h), true)
		if got := fs.Cluster.QueuedWrites(); got != "Write(1) Write(2)" || len(result) > 0 {
			t.Errorf("%s: submitted %s, and %d replies", name, got, len(result))
		}
		fs.Cluster.Hold(false)
		must(t, <-result)
	}
}

// U7: a write error that could not be reported to a killed process goes to the next caller.
func TestWriteErrorSurvivesKilledCaller(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	fs.Cluster.FailWrites(errs.NoSpace)
	fs.Cluster.Hold(true)
	must(t, fs.WriteText(h, 0, large))
	lost := vfstest.Then(fs.Flush(fs.Caller(), h, 0), false)
	fs.Cluster.Hold(false)
	if err := <-lost; errs.KindOf(err) != errs.NoSpace {
		t.Errorf("the first close returns %v", err)
	}
	vfstest.Eventually(t, "U7: the next close returns the error", func() bool { // it is saved after the callback
		return errs.KindOf(<-vfstest.Then(fs.Flush(fs.Caller(), h, 0), true)) == errs.NoSpace
	})
	vfstest.Wait(fs, fs.Flush(fs.Caller(), h, 0))
}

// A page-out does not fail because of an earlier write's error.
func TestPageAfterLostWrite(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	fs.Cluster.FailWrites(errs.NoSpace)
	must(t, fs.WriteText(h, 0, large))
	vfstest.Eventually(t, "the write fails", h.File.Idle)
	fs.Cluster.FailWrites(errs.OK)
	must(t, fs.Write(fs.Caller(), vfs.Write{Handle: h, Data: []byte("page"), PageOut: true}, nil))
	if err := <-vfstest.Then(fs.Flush(fs.Caller(), h, 0), true); errs.KindOf(err) != errs.NoSpace {
		t.Errorf("U7: close: %v", err)
	}
}

// U38: a page that cannot be written out is a loss, also if an earlier page of the handle was one.
func TestEachFailedPageOutIsReported(t *testing.T) {
	for _, atOnce := range []bool{true, false} {
		fs := vfstest.NewMount(t)
		h := fs.CreateFile("f", unix.O_RDWR)
		if atOnce {
			fs.Cluster.FillDisk()
		} else {
			fs.Cluster.FailWrites(errs.NoSpace)
		}
		for round := range 2 {
			err := fs.Write(fs.Caller(), vfs.Write{Handle: h, Data: []byte(large), PageOut: true}, nil)
			if (err != nil) != atOnce {
				t.Fatalf("at once: %v, round %d: the page-out returns %v", atOnce, round, err)
			}
			vfstest.Eventually(t, "the page has its result", h.File.Idle)
			if err := fs.CheckDir(fs.Caller(), ids.RootIno); errs.KindOf(err) != errs.NoSpace {
				t.Errorf("at once: %v, round %d: the sync of the directory returns %v", atOnce, round, err)
			}
		}
	}
}

// logins is a state.Threads in which each thread is a session that init has begun at a time.
type logins struct {
	vfstest.Threads
	started map[uint32]time.Duration
}

func (logins) Session(thread uint32) (uint32, bool) { return thread, true }

func (l logins) Lineage(thread uint32) []losses.Process {
	return []losses.Process{{ID: thread, Session: thread, Started: l.started[thread]}, {ID: 1, Session: 1}}
}

// U38: a failed page stops the sessions that begin after it, and not all that have begun since the file was opened.
func TestFailedPageSparesOlderSession(t *testing.T) {
	t.Parallel()
	const program, older, newer = 2, 3, 4
	threads := logins{started: map[uint32]time.Duration{}}
	fs := vfstest.NewMount(t, func(cfg *vfs.Config) { cfg.Threads = threads })
	h := fs.CreateFile("f", unix.O_RDWR)
	opener := fs.CallerAs(program, nil)
	must(t, fs.BeginChange(opener, h.File.Ino))
	h.NoteOpener(opener.Job())
	threads.started[older] = sched.SinceBoot()
	time.Sleep(losses.DirtyTime + 1100*time.Millisecond) // the Ledger keeps a Job for a second

	fs.Cluster.FillDisk()
	if fs.Write(fs.Caller(), vfs.Write{Handle: h, Data: []byte(large), PageOut: true}, nil) == nil {
		t.Fatal("the page is written to a full disk")
	}
	threads.started[newer] = sched.SinceBoot()
	for thread, want := range map[uint32]errs.Kind{program: errs.IO, older: errs.OK, newer: errs.IO} {
		if err := fs.BeginChange(fs.CallerAs(thread, nil), ids.RootIno); errs.KindOf(err) != want {
			t.Errorf("a change by session %d returns %v, want %v", thread, err, want)
		}
	}
}

// U38: a failed page stops a session that has begun after the store, even if a write(2) has followed.
func TestFailedPageStopsSessionAfterStore(t *testing.T) {
	t.Parallel()
	const program, marker = 2, 3
	threads := logins{started: map[uint32]time.Duration{}}
	fs := vfstest.NewMount(t, func(cfg *vfs.Config) { cfg.Threads = threads })
	h := fs.CreateFile("f", unix.O_RDWR)
	write := func() { must(t, fs.Write(fs.CallerAs(program, nil), vfs.Write{Handle: h, Data: []byte("x")}, nil)) }
	write()
	time.Sleep(1100 * time.Millisecond) // the Ledger keeps a Job for a second
	beforeWrite := sched.SinceBoot() - 5*losses.StartedPrecision
	write()

	fs.Cluster.FillDisk()
	if fs.Write(fs.Caller(), vfs.Write{Handle: h, Data: []byte(large), PageOut: true}, nil) == nil {
		t.Fatal("the page is written to a full disk")
	}
	threads.started[marker] = max(beforeWrite, sched.SinceBoot()-losses.DirtyTime) // if this test was held up
	if err := fs.BeginChange(fs.CallerAs(marker, nil), ids.RootIno); errs.KindOf(err) != errs.IO {
		t.Errorf("the change returns %v", err)
	}
}

// U38: if sessions share a descriptor, the error that one takes from it does not stand for that of another.
func TestSharedDescriptorLosesWrites(t *testing.T) {
	const first, second, syncer = 2, 3, 4
	for _, taker := range []uint32{first, second, syncer} {
		fs := vfstest.NewMount(t, func(cfg *vfs.Config) { cfg.Threads = logins{} })
		h := fs.CreateFile("f", unix.O_RDWR)
		fs.Cluster.Hold(true)
		fs.Cluster.FailWrites(errs.NoSpace)
		for _, writer := range []uint32{first, second} {
			must(t, fs.Write(fs.CallerAs(writer, nil), vfs.Write{Handle: h, Data: []byte(large)}, nil))
		}
		fs.Cluster.Hold(false)
		if err := <-vfstest.Then(fs.Fsync(fs.CallerAs(taker, nil), h), true); errs.KindOf(err) != errs.NoSpace {
			t.Fatalf("the fsync by session %d returns %v", taker, err)
		}
		h.NoteErrorReturned(fs.CallerAs(taker, nil))
		for _, writer := range []uint32{first, second} {
			err := fs.BeginChange(fs.CallerAs(writer, nil), ids.RootIno)
			if (err == nil) != (writer == taker) {
				t.Errorf("after an fsync by session %d, a change by session %d returns %v", taker, writer, err)
			}
		}
	}
}

// HI1: a run of writes starts with the first write that is submitted successfully.
func TestRunStartsAtFirstSubmittedWrite(t *testing.T) {
	for _, text := range []string{"x", large} {
		fs := vfstest.NewMount(t)
		h := fs.CreateFile("f", unix.O_RDWR)
		fs.Cluster.NoQuorum.Store(true)
		if fs.WriteText(h, 0, text) == nil {
			t.Error("write succeeded without quorum")
		}
		fs.Cluster.NoQuorum.Store(false)
		fs.Cluster.Hold(true)
		must(t, fs.WriteText(h, 0, text))
		if !contents.Begins(fs.Cluster.Queued()[0].Op) {
			t.Errorf("HI1: the first submitted write (%d bytes) does not start a run", len(text))
		}
	}
}

// The kernel's pages are stale if an append has not gone where the kernel assumed.
func TestMisplacedAppend(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR|unix.O_APPEND)
	fs.Cluster.Run(t, "write f theirs")
	must(t, fs.WriteText(h, 0, "1"))
	if got := fs.Text(h); got != "theirs1" || fs.Kernel.StaleMarks.Load() == 0 {
		t.Errorf("the file has %q, and was marked stale %d times", got, fs.Kernel.StaleMarks.Load())
	}
}

// busyStore always reports operations in flight.
type busyStore struct{ *vfstest.Store }

func (busyStore) CanReadLatest(...ids.Subgroup) bool { return false }

func (s busyStore) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	if err := ctx.Wait(func(ctx context.Context) error { return s.AwaitLatest(ctx, sub) }); err != nil {
		return nil, err
	}
	return s.Store.ReadLatest(ctx, sub)
}

// U7: only the first unprivileged write waits to check for privileges to clear. Later ones are
// pipelined.
func TestPrivilegesAreCheckedOnce(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	fs.Proxy.Store = busyStore{fs.Cluster}
	for _, want := range []int32{1, 0} {
		fs.Waits.Store(0)
		must(t, fs.Write(fs.Caller(), vfs.Write{Handle: h, Data: []byte("x"), KillPrivileges: true}, nil))
		if got := fs.Waits.Load(); got != want {
			t.Errorf("the write waited %d times, want %d", got, want)
		}
	}
}

// A page-out stores only the changed parts, each at its own offset. The other bytes of the
// page are older than what another mount has written since.
func TestWritePartsKeepsOtherBytes(t *testing.T) {
	const off, size = 100, 3 * 4096 // every other byte makes more parts than one operation takes
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	want := []byte(strings.Repeat("-", off+size))
	must(t, fs.WriteText(h, 0, string(want)))
	w := vfs.Write{Handle: h, Off: off, Data: make([]byte, size), PageOut: true}
	var parts []contents.Part
	for i := 1; i < size; i += 2 {
		w.Data[i] = byte('a' + i%23)
		want[off+i] = w.Data[i]
		parts = append(parts, contents.Part{Off: int64(off + i), Len: 1})
	}
	ctx := fs.Caller()
	must(t, fs.Write(ctx, w, func(func() error) error { return fs.WriteParts(ctx, w, parts) }))
	if got := fs.Text(h); got != string(want) {
		t.Errorf("the file holds %d bytes that differ from the %d expected", len(got), len(want))
	}
}
