package node

import (
	"context"
	"sync"
	"time"

	"dfs/internal/api/control"
)

// requestGate tracks the node's phase, and keeps the engine and the storage open while control
// requests use them.
type requestGate struct {
	mu     sync.Mutex
	phase  control.Phase // guarded by mu
	since  time.Time     // of phase, by the monotonic clock; guarded by mu
	isOpen bool          // guarded by mu

	inflight sync.WaitGroup
	ctx      context.Context // canceled by close
	cancel   context.CancelFunc
}

func newRequestGate() *requestGate {
	ctx, cancel := context.WithCancel(context.Background())
	return &requestGate{phase: control.Starting, since: time.Now(), ctx: ctx, cancel: cancel}
}

// open starts admitting requests. The node is then waiting for its first view.
func (g *requestGate) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.phase = control.Waiting
	g.isOpen = true
}

// enter admits a request, which must call release when it is done. ok is false before open and
// after close. The returned context is canceled by close.
func (g *requestGate) enter(ctx context.Context) (_ context.Context, release func(), ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.isOpen {
		return ctx, func() {}, false
	}
	g.inflight.Add(1)
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(g.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
		g.inflight.Done()
	}, true
}

// close rejects new requests, cancels those in flight and waits for them.
func (g *requestGate) close() error {
	g.mu.Lock()
	g.isOpen = false
	g.mu.Unlock()
	g.cancel()
	g.inflight.Wait()
	return nil
}

func (g *requestGate) setPhase(p control.Phase) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.phase = p
	g.since = time.Now()
}

// currentPhase returns the phase, and how long it has lasted. Waiting includes the start.
func (g *requestGate) currentPhase() (control.Phase, time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.phase, time.Since(g.since)
}
