package kcache

import (
	"context"
	"time"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
)

// The kernel's size of a file may match no state that the file has ever had. For example, a buffered
// write has failed (markOverstated). Or another mount has truncated the file, and a program here has
// then written to it. Or this mount has missed a truncation, as during a live upgrade. preTruncateState
// cannot help in these cases. If a READ found the end of the file, the kernel would pad the pages with
// zeros, and read(2) could copy those up to the kernel's size.
//
// The size may also be right at present, and wrong a moment later. Suppose that an append has got the offset
// 3000 from the kernel, and lands at 0 because of a truncation. The file and the kernel then agree on 3000
// bytes, until the reply to the append raises the size to 6000. So a size that is on its way counts too.
//
// An error would keep the zeros from read(2). But a page fault sends the same READ, and gets SIGBUS
// for an error. So the mount holds the READ until a revalidation has lowered the kernel's size (U41).
// The revalidation leaves the READ's pages alone until then (dropPadding, extendSize).
//
// The revalidation needs the inode's lock, and a write that holds the lock may be waiting for one of
// the READ's pages. Only a reply ends that deadlock. So the READ fails if the lock stays taken. If the
// READ was a read-ahead, the kernel asks for the page once more. The READ also fails in the moment
// before a pause, when requests are still served but revalidations have stopped. And it fails on a
// mount that cannot open its own files.
//
// Except on such a mount, a page fault on the last page gets its page instead of the error. The fault copies no
// zeros, and SIGBUS would end a program that has touched only bytes which the file has always had. A read(2) that is
// waiting for the same page may then copy the padding, and the mount never hears of that call. On a local filesystem
// too, a read that races with a truncation can return zeros in the rest of the last page.

// These are the times for which a held READ lets its revalidation wait for a lock. A deadlock stalls the
// write and the remote truncation for that long. A read can be repeated, but SIGBUS ends a program.
const (
	readPatience  = 2 * time.Millisecond
	faultPatience = 50 * time.Millisecond
)

// mayHoldReads reports whether a READ may come to wait for the holder of n.invalidateMu.
func (n *Inode) mayHoldReads() bool { return n.SizeMayBeStale() || n.WriteFailed() }

// A shortRead is a READ for the page cache that has found the end of the file.
type shortRead struct {
	pages  *pageRequest
	end    int64
	bound  int64 // the upper bound on the kernel's size from before the attempt
	coming int64 // KernelSize.expected from before the attempt
	// hasShrunk means that end is below a size which the kernel was given, or will be. Unlike a comparison with
	// bound, that is reason enough to refuse the READ without a look at the kernel's size.
	hasShrunk bool
	deadline  time.Time // of all holds by onShortRead, or zero before the first
	// excused means that the READ serves a page fault, and gets its reply whatever the kernel's size is.
	excused bool
}

// onShortRead waits if the kernel's size does not fit the end that a READ has found, and only a
// revalidation can correct that size. It then reports that the READ must be repeated.
func (p *pageInvalidator) onShortRead(ctx context.Context, n *Inode, read *shortRead) (repeat bool, _ error) {
	caller, ok := ctx.(*state.Caller)
	if !ok {
		return false, nil
	}
	s := n.mutableFile()
	s.eof.readers.add(caller.Thread)
	written := n.writtenAfterTruncate()
	suspect := written || s.remote.overstated.Load() || n.SizeMayBeStale() && read.end < read.bound ||
		!n.isReachable() && read.hasShrunk
	if !suspect || read.excused {
		return false, nil
	}
	if !p.revalidator.running.Load() {
		if !read.hasShrunk {
			return false, nil
		}
		return p.refuseShortRead(n, read, proc.SyscallOf(caller.Thread))
	}
	state.WillWait(ctx)
	size, known := p.revalidator.kernelSize(ctx, n, byHandleOrName)
	if !known && !n.isReachable() {
		if !read.hasShrunk {
			return false, nil
		}
		return false, errUnknownSize
	}
	// If the file was rewritten, a smaller size would end the read in the middle of the new contents.
	cutsOff := written && size < read.end && read.end > read.pages.from
	if known && max(size, read.coming) <= read.end && !cutsOff {
		return false, nil
	}
	call := proc.SyscallOf(caller.Thread)
	patience := readPatience
	if read.isLastPage() && !call.Known() {
		patience = faultPatience
	}
	if read.deadline.IsZero() {
		read.deadline = time.Now().Add(revalidateTimeout)
	}
	var progress bool
	waited := make(chan struct{})
	go func() {
		defer close(waited)
		progress = p.revalidator.awaitOtherSize(p.ctx, n, size, patience, read.deadline)
	}()
	if err := s.remote.locked.hold(ctx, read.pages, waited); err != nil || progress {
		return true, err
	}
	return p.refuseShortRead(n, read, call)
}

var errUnknownSize = errs.New(errs.IO, "the file has shrunk, and the mount cannot tell the kernel, "+
	"because the mount is detached or covered; close the file in all programs, and open it again")

// refuseShortRead is the result of onShortRead for a READ that cannot wait for a revalidation.
func (p *pageInvalidator) refuseShortRead(n *Inode, read *shortRead, call proc.Syscall) (repeat bool, _ error) {
	// The last attempt of a page fault on a page that has contents must not fail.
	if read.isLastPage() && call.Faults() {
		read.excused = true
		return true, nil
	}
	p.kernel.InvalidateAttr(n.Node) // for Config.TTL
	return false, errs.New(errs.Interrupted, "the file has shrunk during the read")
}

// isLastPage reports whether the READ is for a single page, in which the file ends.
func (r *shortRead) isLastPage() bool {
	return r.pages.to-r.pages.from == int64(pageSize) && r.end > r.pages.from
}

// awaitOtherSize revalidates the size of a file, and reports whether the revalidation has ended or the
// kernel's size has changed in time. A revalidation that lowers the size does not end before the held
// READs, because the kernel goes on to drop their pages.
func (m *sizeRevalidator) awaitOtherSize(
	ctx context.Context, n *Inode, old int64, patience time.Duration, deadline time.Time,
) bool {
	r, _ := m.join(n)
	for moved := time.Now(); time.Now().Before(deadline); {
		if r.wait(ctx, pollInterval) {
			return true
		}
		now := time.Now()
		stuck, _ := proc.IsBlocked(r.chowning.Load())
		if !r.isLocked() {
			stuck = stuck || r.hasInodeLock.Load() // an earlier invalidation may be waiting for the READ
		} else if size, known := m.kernelSize(ctx, n, byHandleOrName); known && size != old {
			return true
		}
		// A write that waits for no page may be slow, but is no deadlock.
		if !stuck || n.file().writing.Load() > 0 {
			moved = now
		} else if now.Sub(moved) > patience {
			break
		}
	}
	return false
}
