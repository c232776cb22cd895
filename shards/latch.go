package shards

import (
	"sync/atomic"

	"dfs/shards/internal/loop"
)

// A latch signals a completion once, to blocked goroutines and to callbacks. See
// callers.completeLocked.
type latch struct {
	done      chan struct{}
	callbacks atomic.Pointer[callback] // newest first
	hasWaiter atomic.Bool              // a goroutine may be blocked on done
}

type callback struct {
	fn   func()
	next *callback
}

// completed replaces the callback list of a completed latch.
var completed = new(callback)

func newLatch() latch { return latch{done: make(chan struct{})} }

// wait returns a channel that is closed on completion.
func (l *latch) wait() <-chan struct{} {
	l.hasWaiter.Store(true)
	return l.done
}

func (l *latch) isDone() bool { return loop.IsClosed(l.done) }

// onDone registers fn to run on completion, or runs it now if the latch has completed.
func (l *latch) onDone(fn func()) {
	for {
		first := l.callbacks.Load()
		if first == completed {
			fn()
			return
		}
		if l.callbacks.CompareAndSwap(first, &callback{fn, first}) {
			return
		}
	}
}
