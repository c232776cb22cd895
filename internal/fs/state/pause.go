package state

import (
	"errors"
	"sync"
)

// ErrPostponed means that a request has changed nothing, and must be repeated after the pause.
var ErrPostponed = errors.New("the mount is pausing")

// A Pause tells the requests that wait for other applications to give up. A hand-over needs all
// requests to end, and a wait for a lock, for example, could last forever.
type Pause struct {
	mu    sync.Mutex
	begun chan struct{} // closed during a pause
}

// NewPause returns a Pause that has not begun.
func NewPause() *Pause { return &Pause{begun: make(chan struct{})} }

// Started returns a channel that is closed when the mount pauses.
func (p *Pause) Started() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.begun
}

// Set starts or ends a pause, during which waits for locks and for earlier appends fail with
// ErrPostponed.
func (p *Pause) Set(paused bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if paused {
		close(p.begun)
	} else {
		p.begun = make(chan struct{})
	}
}
