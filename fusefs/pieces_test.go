package fusefs

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/tests/testenv"
)

// writePiece sends a direct WRITE from a hidden thread. The piece must have been announced.
func (g *grownFile) writePiece(offset uint64, text string, flags uint32) fuse.Status {
	in := fuse.WriteIn{
		Fh: g.fh, Offset: offset, Size: uint32(len(text)), WriteFlags: fuse.WRITE_LOCKOWNER, Flags: flags | unix.O_SYNC,
	}
	_, status := g.f.Write(nil, &in, []byte(text))
	return status
}

// U17: the pieces of one write are submitted in order, whichever is served first.
func TestPiecesKeepTheirOrder(t *testing.T) {
	g := newGrownFile(t, unix.O_APPEND)
	g.f.OnPieceReceived(g.fh, 3)
	g.f.OnPieceReceived(g.fh, 4)
	second := inBackground(func() { g.writePiece(4, "2", unix.O_APPEND) })
	queue := &g.f.handles.get(g.fh).pieces
	eventually(t, "the second piece waits", func() bool {
		queue.mu.Lock()
		defer queue.mu.Unlock()
		return queue.removed != tasks.Signal{} || isDone(second)
	})
	g.writePiece(3, "1", unix.O_APPEND)
	<-second
	g.want(t, "old+new12")
}

// U40: once a piece has failed, the later pieces fail too, although the fault is over. The cleanup that
// follows does not take effect, although the first piece has raised the bound on the kernel's size.
func TestPieceAfterFailure(t *testing.T) {
	for _, flags := range []uint32{unix.O_APPEND, unix.O_DIRECT} {
		g := newGrownFile(t, int(flags))
		text := strings.Repeat("x", int(minPiece))
		var results []fuse.Status
		for i := range uint64(3) {
			offset := 3 + i*uint64(minPiece)
			g.store.NoQuorum.Store(i == 1)
			g.f.OnPieceReceived(g.fh, offset)
			results = append(results, g.writePiece(offset, text, flags))
		}
		if results[0] != fuse.OK || results[1] != fuse.EIO || results[2] != fuse.EIO {
			t.Errorf("flags %#x: the pieces return %v", flags, results)
		}
		if least, _ := g.n.cached.Size.Get(); least > 3 {
			t.Errorf("flags %#x: the kernel's size is 3, but its lower bound is %d", flags, least)
		}
		g.truncateHidden(3)
		g.want(t, map[uint32]string{unix.O_APPEND: "old+new", unix.O_DIRECT: "old"}[flags]+text)
	}
}

// appendPiece announces and sends one piece of an append, which fails unless fault is errs.OK.
func (g *grownFile) appendPiece(offset, length int64, fault errs.Kind) fuse.Status {
	g.store.FailWrites(fault)
	defer g.store.FailWrites(errs.OK)
	g.f.OnPieceReceived(g.fh, uint64(offset))
	return g.writePiece(uint64(offset), strings.Repeat("x", int(length)), unix.O_APPEND)
}

// U40: the kernel's size may grow during an append, because other mounts append too. A piece below that size
// still fails after its predecessor, or the append would lack its middle.
func TestPieceAfterFailureBelowGrownSize(t *testing.T) {
	g := newGrownFile(t, unix.O_APPEND)
	g.appendPiece(3, minPiece, errs.OK)
	g.appendPiece(3+minPiece, minPiece, errs.NoSpace)
	g.n.cached.NoteSize(3 + 2*minPiece)
	if status := g.appendPiece(3+2*minPiece, minPiece, errs.OK); status != fuse.Status(unix.ENOSPC) {
		t.Errorf("the third piece returns %v, want ENOSPC", status)
	}
	g.want(t, "old+new"+strings.Repeat("x", int(minPiece)))
}

// Two mounts take turns to append records of one length. A record then has the offset of the next piece of
// the previous record, but does not get its error.
func TestAppendAfterFailedAppend(t *testing.T) {
	record := make([]byte, minPiece)
	callers := map[string]func(func()){"visible": func(call func()) { call() }, "hidden": testenv.Hidden(t)}
	for name, run := range callers {
		m := mount(t)
		var fd int
		var err error
		const flags = unix.O_WRONLY | unix.O_CREAT | unix.O_APPEND | unix.O_DSYNC | unix.O_CLOEXEC
		run(func() { fd, err = unix.Open(m.dir+"/f", flags, 0o644) })
		must(t, err)
		defer unix.Close(fd)
		write := func() { _, err = unix.Write(fd, record) }
		m.store.FailWrites(errs.NoSpace)
		run(write)
		wantErrno(t, name+": the first append", err, unix.ENOSPC)
		m.store.FailWrites(errs.OK)
		ino := m.store.InoAt(t, "f")
		m.store.MustFrom(vfstest.Other, m.store.DataShard(ino), contents.Append{Ino: ino}.Encode(), record)
		must(t, m.f.cache.Refresh(ino, false))
		if run(write); err != nil {
			t.Errorf("%s: the second append returns %v", name, err)
		}
	}
}

// U40: the kernel reports no count for an asynchronous append that fails. A repetition must not duplicate the
// pieces that have succeeded. A write that has failed as a whole can be repeated.
func TestRepeatedAppendDuplicatesNothing(t *testing.T) {
	// The offsets lie beyond the file's own size, which the mount may give to the kernel at any time.
	const first = 1000
	for _, length := range []int64{minPiece, conn.MaxIO} {
		second := first + length
		nothing := func(*node) {}
		stat := func(n *node) { n.cached.NoteSize(second) }
		revalidate := func(n *node) { n.cached.Size.Accepted(second) }
		for _, tt := range []struct {
			name           string
			between, after func(*node) // the two pieces
			kernelSize     int64
			want           fuse.Status
		}{
			{"two writes", nothing, nothing, second, fuse.OK},
			{"one write", nothing, nothing, first, fuse.EIO},
			{"one write, during which the size has grown", stat, nothing, second, fuse.EIO},
			{"two writes around a revalidation", func(n *node) { revalidate(n); stat(n) }, nothing, second, fuse.OK},
			{"two writes before a revalidation", stat, func(n *node) { revalidate(n); stat(n) }, second, fuse.OK},
		} {
			g := newGrownFile(t, unix.O_APPEND)
			g.n.cached.NoteSize(first)
			g.appendPiece(first, length, errs.OK)
			tt.between(g.n)
			g.appendPiece(second, length, errs.NoSpace)
			tt.after(g.n)
			g.truncateHidden(uint64(tt.kernelSize))
			if status := g.appendPiece(int64(len("old+new"))+length, length, errs.OK); status != tt.want {
				t.Errorf("%s, of %d bytes each: the repetition returns %v, want %v", tt.name, length, status, tt.want)
			}
		}
	}
}

// U40: the mount itself raises the kernel's size after each piece if the file may be mapped.
func TestAppendToMappedFileDuplicatesNothing(t *testing.T) {
	g := newGrownFile(t, unix.O_APPEND)
	g.openFile(t, "f", os.O_RDWR)
	in := fuse.ReadIn{Fh: g.handleOfNode(g.n), Size: 1}
	g.f.Read(nil, &in, make([]byte, 1))
	g.appendPiece(1000, minPiece, errs.OK)
	g.appendPiece(1000+minPiece, minPiece, errs.NoSpace)
	g.truncateHidden(uint64(1000 + minPiece))
	if status := g.appendPiece(7+minPiece, minPiece, errs.OK); status != fuse.EIO {
		t.Errorf("the repetition returns %v", status)
	}
}

// U40: the second of three pieces fails, and something comes between the pieces.
func TestAsyncAppendFailsHalfway(t *testing.T) {
	for name, meanwhile := range map[string]func(m *testMount, fail func()){
		"nothing": func(_ *testMount, fail func()) { fail() },
		"new size": func(m *testMount, fail func()) {
			n := m.f.nodes.findLive(m.store.InoAt(t, "f"))
			n.cached.NoteSize(minPiece)
			_ = m.conn.ExtendSize(uint64(n.id), minPiece)
			fail()
		},
		"live upgrade": func(m *testMount, fail func()) {
			paused := m.f.fs.Pause.Started()
			go func() {
				<-paused
				fail()
			}()
			m.upgrade(t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := mount(t)
			f := m.openFile(t, "f", os.O_WRONLY|os.O_APPEND|unix.O_DIRECT|unix.O_DSYNC)
			must(t, f.Sync())
			var appends atomic.Int32
			reached, failing := make(chan struct{}), make(chan struct{})
			m.store.OnSubmit.Store(new(vfstest.SubmitHook(func(ctx context.Context, encoded []byte) error {
				op, _ := contents.Decode(encoded)
				if _, ok := op.(contents.Append); !ok || appends.Add(1) != 2 {
					return nil
				}
				state.WillWait(ctx)
				close(reached)
				<-failing
				return errs.NoSpace
			})))
			buffers := slices.Repeat([][]byte{[]byte("x")}, 3*int(minPiece))
			var err error
			done := inBackground(func() { _, err = writeAsync(int(f.Fd()), buffers...) })
			<-reached
			meanwhile(m, func() { close(failing) })
			<-done
			wantErrno(t, "the append", err, unix.ENOSPC)
			_, err = writeAsync(int(f.Fd()), buffers...)
			wantErrno(t, "the repetition", err, unix.EIO)
			if got := len(m.store.Text(m.store.InoAt(t, "f"))); got != int(minPiece) {
				t.Errorf("the file has %d bytes, want the %d of the first piece", got, minPiece)
			}
		})
	}
}
