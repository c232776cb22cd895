package fusefs

import (
	"strings"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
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

// U40: the kernel's size may grow during an append, because other mounts append too. A piece below that size
// still fails after its predecessor, or the append would lack its middle.
func TestPieceAfterFailureBelowGrownSize(t *testing.T) {
	g := newGrownFile(t, unix.O_APPEND)
	text := strings.Repeat("x", int(minPiece))
	offsetOf := func(i int64) uint64 { return uint64(3 + i*minPiece) }
	for i := range int64(3) {
		g.f.OnPieceReceived(g.fh, offsetOf(i))
	}
	g.writePiece(offsetOf(0), text, unix.O_APPEND)
	g.store.FailWrites(errs.NoSpace)
	g.writePiece(offsetOf(1), text, unix.O_APPEND)
	g.store.FailWrites(errs.OK)
	g.f.handles.get(g.fh).n.cached.NoteSize(int64(offsetOf(2)))
	if status := g.writePiece(offsetOf(2), text, unix.O_APPEND); status != fuse.Status(unix.ENOSPC) {
		t.Errorf("the third piece returns %v, want ENOSPC", status)
	}
	g.want(t, "old+new"+text)
}

// U40: the kernel reports no count for an asynchronous append that fails. A repetition must not duplicate the
// pieces that have succeeded. A write that has failed as a whole can be repeated, unless it follows a full piece.
func TestRepeatedAppendDuplicatesNothing(t *testing.T) {
	const first = 3
	for _, tt := range []struct {
		name               string
		length, kernelSize int64
		arriveTogether     bool
		want               fuse.Status
	}{
		{"two writes", minPiece, first + minPiece, false, fuse.OK},
		{"one write", minPiece, first, false, fuse.EIO},
		{"one write, during which the size has grown", conn.MaxIO, first + conn.MaxIO, false, fuse.EIO},
		{"one write of many buffers, during which the size has grown", minPiece, first + minPiece, true, fuse.EIO},
	} {
		g := newGrownFile(t, unix.O_APPEND)
		receive := func(offset int64) { g.f.OnPieceReceived(g.fh, uint64(offset)) }
		appendAt := func(offset int64) fuse.Status {
			return g.writePiece(uint64(offset), strings.Repeat("x", int(tt.length)), unix.O_APPEND)
		}
		receive(first)
		if tt.arriveTogether {
			receive(first + tt.length)
		}
		appendAt(first)
		if !tt.arriveTogether {
			receive(first + tt.length)
		}
		g.store.FailWrites(errs.NoSpace)
		appendAt(first + tt.length)
		g.store.FailWrites(errs.OK)
		g.truncateHidden(uint64(tt.kernelSize))
		end := int64(len("old+new")) + tt.length
		receive(end)
		if status := appendAt(end); status != tt.want {
			t.Errorf("%s: the repetition returns %v, want %v", tt.name, status, tt.want)
		}
	}
}
