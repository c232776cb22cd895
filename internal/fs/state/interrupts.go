package state

import (
	"context"
	"slices"
	"sync"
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

var errInterrupted = errs.New(errs.Interrupted, "interrupted during an outage")

// waitInterruptible calls do with a context that also ends if the caller is interrupted. If do succeeds all
// the same, the request continues.
func (c *Caller) waitInterruptible(ctx context.Context, do func(context.Context) error) error {
	if c.ReadErr() == errInterrupted {
		return errInterrupted
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go WatchCaller(ctx, nil, c.killCtx.Load().isInterrupted, stop)
	err := do(ctx)
	if err != nil && ctx.Err() != nil {
		// Fail the whole request, in case the code that waited ignores err. Unlike a killed thread,
		// this thread is alive, and would act on a wrong reply.
		c.Fail(errInterrupted)
	}
	return err
}

// InterruptCheck returns a function to poll while one request waits. It reports whether the request has
// spent DownAfter in an outage, and the thread has been asked to stop. The delay spares the calls that use
// healthy groups. The function is safe for concurrent use.
func InterruptCheck(threads Threads, thread uint32, outage func() bool) func() bool {
	var mu sync.Mutex
	since := time.Now()
	return func() bool {
		mu.Lock()
		defer mu.Unlock()
		if !outage() {
			since = time.Now()
		}
		return time.Since(since) >= DownAfter && threads.AskedToStop(thread)
	}
}

// HasOutage reports whether the mount is waiting for any group. A request may wait for a group that it does
// not use itself, behind another request or behind a write that is not durable.
func HasOutage(store Store) bool {
	return slices.ContainsFunc(append(DataShards(store), ids.Namespace), func(sub ids.Subgroup) bool {
		if IsRemote(store, sub) {
			return IsDown(store, sub)
		}
		return store.ReadLeaseRemaining(sub) <= 0
	})
}
