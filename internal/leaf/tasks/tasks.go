package tasks

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
)

// A Scheduler runs blocking code. A nil Scheduler is the Go runtime; a simulator sets all fields.
type Scheduler struct {
	Spawn     func(fn func())                  // runs fn, which may block
	Await     func(ready func() bool)          // returns once ready does
	After     func(d time.Duration, fn func()) // calls fn, which does not block, after d
	Monotonic func() time.Duration
	Uint64    func() uint64 // returns a random number
}

var began = time.Now()

// Go runs fn in a new goroutine.
func (s *Scheduler) Go(fn func()) {
	if s == nil {
		go fn()
		return
	}
	s.Spawn(fn)
}

// AfterFunc runs fn in a new goroutine after d, unless the caller has called stop by then. stop
// reports whether it has kept fn from running.
func (s *Scheduler) AfterFunc(d time.Duration, fn func()) (stop func() bool) {
	if s == nil {
		return time.AfterFunc(d, fn).Stop
	}
	pending := true
	stop = func() bool {
		was := pending
		pending = false
		return was
	}
	s.After(d, func() {
		if stop() {
			s.Spawn(fn)
		}
	})
	return stop
}

// Now reads the monotonic clock.
func (s *Scheduler) Now() time.Duration {
	if s == nil {
		return time.Since(began)
	}
	return s.Monotonic()
}

// Instant is Now as a time.Time, for a caller that only compares and subtracts such readings. The
// zero time.Time precedes every reading by centuries.
func (s *Scheduler) Instant() time.Time {
	if s == nil {
		return time.Now()
	}
	return time.Unix(0, int64(s.Monotonic()))
}

// Since returns the time that has passed since a reading of Instant.
func (s *Scheduler) Since(t time.Time) time.Duration { return s.Instant().Sub(t) }

// Every is the function Every on the scheduler's clock.
func (s *Scheduler) Every(ctx context.Context, period time.Duration, fn func()) {
	if s == nil {
		Every(ctx, period, fn)
		return
	}
	for s.Sleep(ctx, period) == nil {
		fn()
	}
}

// Aligned is the function Aligned. In a simulator it returns period.
func (s *Scheduler) Aligned(period time.Duration) time.Duration {
	if s == nil {
		return Aligned(period)
	}
	return period
}

// Random returns a random number.
func (s *Scheduler) Random() uint64 {
	if s == nil {
		return rand.Uint64()
	}
	return s.Uint64()
}

// Wait blocks until done is closed. It fails with errs.Interrupted, which wraps the context's
// error, if ctx ends first.
func (s *Scheduler) Wait(ctx context.Context, done <-chan struct{}) error {
	return s.WaitEither(ctx, done, nil)
}

// WaitEither is like Wait, for the first of two channels. Either may be nil.
func (s *Scheduler) WaitEither(ctx context.Context, a, b <-chan struct{}) error {
	if Closed(a) || Closed(b) {
		return nil
	}
	if s == nil {
		select {
		case <-a:
			return nil
		case <-b:
			return nil
		case <-ctx.Done():
			return Interrupted(ctx)
		}
	}
	s.Await(func() bool { return Closed(a) || Closed(b) || ctx.Err() != nil })
	if Closed(a) || Closed(b) {
		return nil
	}
	return Interrupted(ctx)
}

// Select receives from the first of three channels that is ready, and reports whether it has. It
// gives up when ctx ends or, if timeout is positive, after that time. A channel may be nil. Unlike
// Wait, Select also suits channels that carry tokens.
func (s *Scheduler) Select(ctx context.Context, timeout time.Duration, a, b, c <-chan struct{}) (received bool) {
	if s != nil {
		expired := false
		if timeout > 0 {
			s.After(timeout, func() { expired = true })
		}
		s.Await(func() bool {
			received = received || Closed(a) || Closed(b) || Closed(c)
			return received || expired || ctx.Err() != nil
		})
		return received
	}
	var expired <-chan time.Time
	if timeout > 0 {
		expired = time.After(timeout)
	}
	select {
	case <-a:
	case <-b:
	case <-c:
	case <-expired:
		return false
	case <-ctx.Done():
		return false
	}
	return true
}

// Expect must precede a call that blocks without the Scheduler until ready holds or ctx ends. A
// simulator waits here instead, so that the call returns at once. The Go runtime does nothing.
func (s *Scheduler) Expect(ctx context.Context, ready func() bool) {
	if s != nil {
		s.Await(func() bool { return ready() || ctx.Err() != nil })
	}
}

// Sleep blocks for d, and fails like Wait.
func (s *Scheduler) Sleep(ctx context.Context, d time.Duration) error {
	limited, cancel := s.WithTimeout(ctx, d)
	defer cancel()
	_ = s.Wait(context.Background(), limited.Done())
	if ctx.Err() != nil {
		return Interrupted(ctx)
	}
	return nil
}

// WithTimeout is context.WithTimeout on the scheduler's clock. In a simulator the context has no
// deadline, and its error is always context.Canceled.
func (s *Scheduler) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if s == nil {
		return context.WithTimeout(ctx, d)
	}
	limited, cancel := context.WithCancel(ctx)
	s.After(d, cancel)
	return limited, cancel
}

// Interrupted returns the error for a wait that ctx has ended.
func Interrupted(ctx context.Context) error {
	return errs.Wrap(errs.Interrupted, ctx.Err(), "interrupted")
}

// Closed reports whether c is closed, without blocking.
func Closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Poke puts a token into a channel, unless it is full. With a capacity of 1, any number of calls wake
// the receiver once.
func Poke(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// A Signal is a condition variable for Scheduler.Wait. The zero value is ready for use. A mutex of
// its owner must guard it, together with the condition.
type Signal struct{ c chan struct{} }

// Next returns a channel that the next Broadcast closes.
func (s *Signal) Next() <-chan struct{} {
	if s.c == nil {
		s.c = make(chan struct{})
	}
	return s.c
}

// Broadcast wakes all waiters.
func (s *Signal) Broadcast() {
	if s.c != nil {
		close(s.c)
		s.c = nil
	}
}

// Until blocks until cond holds, and fails like Wait. The caller holds mu, which guards changed and
// what cond reads. Until releases mu while it blocks.
func (s *Scheduler) Until(ctx context.Context, mu sync.Locker, changed *Signal, cond func() bool) (err error) {
	for err == nil && !cond() {
		next := changed.Next()
		Unlocked(mu, func() { err = s.Wait(ctx, next) })
	}
	return err
}

// Unlocked releases mu while it calls fn, which may block.
func Unlocked(mu sync.Locker, fn func()) {
	mu.Unlock()
	defer mu.Lock()
	fn()
}

// A Group is a sync.WaitGroup for a Scheduler. The zero value uses the Go runtime.
type Group struct {
	Scheduler *Scheduler

	mu      sync.Mutex
	running int
	idle    Signal
}

// Go runs fn in a new goroutine of the group.
func (g *Group) Go(fn func()) {
	g.mu.Lock()
	g.running++
	g.mu.Unlock()
	g.Scheduler.Go(func() {
		defer func() {
			g.mu.Lock()
			defer g.mu.Unlock()
			g.running--
			if g.running == 0 {
				g.idle.Broadcast()
			}
		}()
		fn()
	})
}

// Wait blocks until no goroutine of the group is running.
func (g *Group) Wait() {
	g.mu.Lock()
	defer g.mu.Unlock()
	_ = g.Scheduler.Until(context.Background(), &g.mu, &g.idle, func() bool { return g.running == 0 }) // cannot fail
}
