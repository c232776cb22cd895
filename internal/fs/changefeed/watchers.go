package changefeed

import "sync/atomic"

// watchers tracks the requests that are waiting for the next operation.
type watchers struct {
	slots chan struct{}
	next  atomic.Pointer[chan struct{}] // nil if no request is waiting
}

func newWatchers() *watchers { return &watchers{slots: make(chan struct{}, maxWatchers)} }

// wait returns a channel that is closed when the next operation is applied.
func (w *watchers) wait() <-chan struct{} {
	for {
		if ch := w.next.Load(); ch != nil {
			return *ch
		}
		ch := make(chan struct{})
		if w.next.CompareAndSwap(nil, &ch) {
			return ch
		}
	}
}

// wake releases all waiting requests.
func (w *watchers) wake() {
	if w.next.Load() == nil {
		return
	}
	if ch := w.next.Swap(nil); ch != nil {
		close(*ch)
	}
}
