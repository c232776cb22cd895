package maintenance

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestPollSlowsDownWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var a activity
		var calls atomic.Int32
		var busy atomic.Bool
		go a.poll(ctx, budgetPeriod, func() bool { calls.Add(1); return busy.Load() })
		check := func(when string, d time.Duration, want int32) {
			t.Helper()
			synctest.Wait()
			calls.Store(0)
			time.Sleep(d)
			if synctest.Wait(); calls.Load() != want {
				t.Errorf("%s: %d calls in %v, want %d", when, calls.Load(), d, want)
			}
		}
		check("at first", idleAfter, 50)
		check("idle", time.Minute, 60)
		a.onApply(0, 0, 0, nil)
		check("after an operation", time.Second, 10)
		busy.Store(true)
		check("busy", time.Minute, 600)
	})
}
