package tasks

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
)

// virtual returns a Scheduler whose clock advances by the duration of each timer.
func virtual() *Scheduler {
	var mu sync.Mutex
	var now time.Duration
	advance := func(d time.Duration) time.Duration {
		mu.Lock()
		defer mu.Unlock()
		now += d
		return now
	}
	return &Scheduler{
		Spawn: func(fn func()) { go fn() },
		Await: func(ready func() bool) {
			for !ready() {
				runtime.Gosched()
			}
		},
		After: func(d time.Duration, fn func()) {
			advance(d)
			fn()
		},
		Monotonic: func() time.Duration { return advance(0) },
		Uint64:    func() uint64 { return 4 },
	}
}

func withEachScheduler(t *testing.T, test func(*testing.T, *Scheduler)) {
	t.Run("runtime", func(t *testing.T) { test(t, nil) })
	t.Run("virtual", func(t *testing.T) { test(t, virtual()) })
}

func canceled() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

func wantInterrupted(t *testing.T, what string, err error) {
	t.Helper()
	if errs.KindOf(err) != errs.Interrupted || !errors.Is(err, context.Canceled) {
		t.Errorf("%s with a canceled context returned %v", what, err)
	}
}

// A Broadcast closes the channels obtained before it, and no later one.
func TestSignal(t *testing.T) {
	var s Signal
	s.Broadcast()
	a, b := s.Next(), s.Next()
	if Closed(a) {
		t.Fatal("an earlier Broadcast closed the channel")
	}
	s.Broadcast()
	if later := s.Next(); !Closed(a) || !Closed(b) || Closed(later) {
		t.Errorf("closed are %v, %v and %v, want the first two", Closed(a), Closed(b), Closed(later))
	}
}

// An event that has happened wins over the context, and otherwise the context ends a wait.
func TestWait(t *testing.T) {
	withEachScheduler(t, func(t *testing.T, s *Scheduler) {
		done := make(chan struct{})
		wantInterrupted(t, "Wait", s.Wait(canceled(), done))
		s.Go(func() { close(done) })
		if err := errors.Join(s.WaitEither(t.Context(), nil, done), s.Wait(canceled(), done)); err != nil {
			t.Errorf("%v", err)
		}
	})
}

// Sleep succeeds only after its time, so a loop around it ends with its context.
func TestSleep(t *testing.T) {
	withEachScheduler(t, func(t *testing.T, s *Scheduler) {
		began := s.Now()
		if err := s.Sleep(t.Context(), time.Millisecond); err != nil || s.Now()-began < time.Millisecond {
			t.Errorf("Sleep returned %v after %v", err, s.Now()-began)
		}
		wantInterrupted(t, "Sleep", s.Sleep(canceled(), time.Hour))
	})
}

func TestAfterFunc(t *testing.T) {
	withEachScheduler(t, func(t *testing.T, s *Scheduler) {
		ran := make(chan struct{})
		stop := s.AfterFunc(time.Millisecond, func() { close(ran) })
		<-ran
		if stop() {
			t.Error("stop claims to have stopped a function that has run")
		}
	})
	var expire func()
	s := &Scheduler{After: func(_ time.Duration, fn func()) { expire = fn }, Spawn: func(fn func()) { fn() }}
	stop := s.AfterFunc(time.Second, func() { t.Error("a stopped function has run") })
	if !stop() {
		t.Error("stop has not stopped a pending function")
	}
	expire()
}

// Until misses no change, and Wait of a Group returns after its last goroutine.
func TestUntil(t *testing.T) {
	withEachScheduler(t, func(t *testing.T, s *Scheduler) {
		const goroutines = 8
		var mu sync.Mutex
		var changed Signal
		turn, g := 0, Group{Scheduler: s}
		for i := goroutines - 1; i >= 0; i-- {
			g.Go(func() {
				mu.Lock()
				defer mu.Unlock()
				if err := s.Until(t.Context(), &mu, &changed, func() bool { return turn == i }); err != nil {
					t.Error(err)
				}
				turn++
				changed.Broadcast()
			})
		}
		if g.Wait(); turn != goroutines {
			t.Errorf("Wait returned after %d of %d goroutines", turn, goroutines)
		}
		mu.Lock()
		defer mu.Unlock()
		wantInterrupted(t, "Until", s.Until(canceled(), &mu, &changed, func() bool { return false }))
	})
}

// The deferred Unlock of the caller finds the mutex locked when its goroutine is unwound.
func TestUntilIsUnwound(t *testing.T) {
	var mu sync.Mutex
	defer func() {
		if recover() == nil || mu.TryLock() {
			t.Error("the mutex is not held after a panic in Await")
		}
	}()
	s := &Scheduler{Await: func(func() bool) { panic("killed") }}
	mu.Lock()
	_ = s.Until(t.Context(), &mu, &Signal{}, func() bool { return false })
}

// Select takes one token, and gives up after its timeout or when its context ends.
func TestSelect(t *testing.T) {
	withEachScheduler(t, func(t *testing.T, s *Scheduler) {
		tokens := make(chan struct{}, 2)
		tokens <- struct{}{}
		tokens <- struct{}{}
		if !s.Select(t.Context(), 0, nil, tokens, nil) || len(tokens) != 1 {
			t.Errorf("Select left %d of 2 tokens", len(tokens))
		}
		if s.Select(t.Context(), time.Millisecond, nil, nil, nil) || s.Select(canceled(), 0, nil, nil, nil) {
			t.Error("Select received from a nil channel")
		}
	})
}
