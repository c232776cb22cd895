package fusefs

import (
	"context"
	"slices"
	"syscall"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A program that catches SIGINT or SIGTERM cannot run its handler until its system call returns. So during
// an outage, the signals that ask a program to stop make a waiting request fail with EINTR (U34). Other
// signals do not, because few programs expect EINTR from a file, and Go's runtime sends SIGURG all the time.
//
// Many libraries repeat a call after EINTR. A request that has submitted an operation therefore keeps
// waiting: an append would otherwise happen twice.

var stopSignals = []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM}

var errInterrupted = errs.New(errs.Interrupted, "interrupted during an outage")

// isInterruptible reports whether a kind of request may fail with EINTR until it has submitted an operation.
// A READ that fills the page cache must not, because a page fault would turn the error into SIGBUS. Changes
// of names need not: they wait in the LOOKUP that precedes them.
func isInterruptible(opcode uint32) bool {
	switch opcode {
	case opLookup, opGetattr, opStatx, opReadlink, opGetxattr, opListxattr, opOpendir, opReaddir, opReaddirplus,
		opOpen, opLseek, opWrite, opSetattr, opFallocate, opCopyFileRange, opFlush, opFsync, opFsyncdir,
		opGetlk, opSetlk, opSetlkw:
		return true
	}
	return false
}

// waitInterruptible calls do with a context that also ends if the caller is interrupted. If do succeeds all
// the same, the request continues.
func (c *caller) waitInterruptible(ctx context.Context, do func(context.Context) error) error {
	if c.interrupted.Load() {
		return errInterrupted
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go watchCaller(ctx, interruptCheck(c.thread, func() bool { return hasOutage(c.store) }), stop)
	err := do(ctx)
	if err != nil && ctx.Err() != nil {
		c.interrupted.Store(true)
	}
	return err
}

// interruptCheck returns a function to poll during one wait. It reports whether the wait has spent downAfter
// in an outage, and the thread has been asked to stop. The delay spares the calls that use healthy groups.
func interruptCheck(thread uint32, outage func() bool) func() bool {
	since := time.Now()
	return func() bool {
		if !outage() {
			since = time.Now()
		}
		return time.Since(since) >= downAfter && isPending([]byte(procFile(thread, "status")), stopSignals...)
	}
}

// hasOutage reports whether the mount is waiting for any group. A request may wait for a group that it does
// not use itself, behind another request or behind a write that is not durable.
func hasOutage(store readerStore) bool {
	return slices.ContainsFunc(append(dataShards(store), ids.Namespace), func(sub ids.Subgroup) bool {
		if isRemote(store, sub) {
			return isDown(store, sub)
		}
		return store.LeaseRemaining(sub) <= 0
	})
}

// interruption fails if a wait of the request has been interrupted. Code that ignores the failure of a
// wait must check this before it replies, because the caller is alive and will act on the reply.
func interruption(ctx context.Context) error {
	if c, ok := ctx.(*caller); ok && c.interrupted.Load() {
		return errInterrupted
	}
	return nil
}
