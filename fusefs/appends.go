package fusefs

import (
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
)

// isAppend decides whether a WRITE goes to the end of the file or to its offset.
//
// The kernel gives an append the offset at which it believes the file to end. Another mount may have
// moved the end, so the data shard must choose the place. But a WRITE shows only the descriptor's
// O_APPEND, which RWF_APPEND and RWF_NOAPPEND override (findings/fuse-write-omits-flags.sh).
//
// Two rules decide most writes. An append never starts below the kernel's size. And if the kernel knows
// the end of a file that no other mount uses, its offset is right whatever the flags are. Only for the
// remaining writes does isAppend look at the caller's system call.
func (f *filesystem) isAppend(ctx *state.Caller, h *handle, in *fuse.WriteIn) (bool, error) {
	if in.WriteFlags&fuse.WRITE_CACHE != 0 {
		return false, nil
	}
	offset := int64(in.Offset)
	byDescriptor := in.Flags&unix.O_APPEND != 0
	least, likely := h.n.cached.Size.Get()
	if offset < least {
		// The bound is too high if one piece of a write has failed and a later piece has not. An ordinary
		// append must not overwrite anything even then.
		return byDescriptor && proc.SyscallOf(in.Pid).WritesPlainly(uint64(h.n.Ino)), nil
	}
	// A later piece of an append must stay an append, so that it waits for the earlier pieces.
	isNext := offset == likely || !conn.MayBePiece(in)
	if isNext && f.kernelKnowsEnd(h) {
		return byDescriptor, nil
	}
	appends, err := guessAppend(h.n, in, offset == likely)
	worthChecking := err != nil || in.Size <= smallWrite && h.end.guesses.Add(1)%guessesPerCheck == 0
	if isNext && worthChecking && f.checkEnd(ctx, h) {
		return byDescriptor, nil
	}
	return appends, err
}

// A guess adds about half to the cost of a small buffered write. checkEnd saves the further guesses, but
// waits for the file's pending writes.
const (
	smallWrite      = 256 << 10
	guessesPerCheck = 128
)

// checkedEnd records whether the kernel has the true size of a handle's file.
type checkedEnd struct {
	tenure  atomic.Uint64 // the vfs.FileReader.Tenure in which checkEnd has succeeded, or 0
	guesses atomic.Uint32
}

// kernelKnowsEnd reports whether the kernel has the true size of a file that no other mount can change.
func (f *filesystem) kernelKnowsEnd(h *handle) bool {
	checked := h.end.tenure.Load()
	return checked != 0 && checked == f.fs.Reads.Tenure(h.n.file()) || f.fs.FillsQueuedFile(h.file)
}

// checkEnd compares the kernel's size with the file's, and returns kernelKnowsEnd.
func (f *filesystem) checkEnd(ctx *state.Caller, h *handle) bool {
	tenure := f.fs.Reads.Tenure(h.n.file())
	if tenure == 0 {
		return false
	}
	a, err := f.reads.FileAttr(ctx, h.n.file())
	least, likely := h.n.cached.Size.Get()
	if err == nil && least == a.Size && likely == a.Size {
		h.end.tenure.Store(tenure)
	}
	return f.kernelKnowsEnd(h)
}

// guessAppend decides from the caller's system call whether a WRITE appends. If the call is hidden, the
// descriptor decides. atEnd means that the offset is probably the kernel's size.
func guessAppend(n *node, in *fuse.WriteIn, atEnd bool) (bool, error) {
	byDescriptor := in.Flags&unix.O_APPEND != 0
	call := proc.SyscallOf(in.Pid)
	candidates := call.WriteFlags(uint64(n.Ino), int64(in.Offset), byDescriptor)
	if len(candidates) == 0 {
		// The kernel makes the caller wait for an append, even for an asynchronous one. A caller that has
		// gone on to another call has probably used RWF_NOAPPEND.
		if byDescriptor && !atEnd && call.Known() && !call.EntersRing() {
			return false, errUnclearAppend
		}
		return byDescriptor, nil
	}
	appends := proc.Appends(candidates[0], byDescriptor)
	for _, flags := range candidates[1:] {
		if proc.Appends(flags, byDescriptor) != appends {
			return false, errUnclearAppend
		}
	}
	return appends, nil
}

var errUnclearAppend = errs.New(errs.NotSupported,
	"cannot tell whether an asynchronous write appends; use O_APPEND instead of RWF_APPEND and RWF_NOAPPEND")
