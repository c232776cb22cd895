package reclaim

import (
	"testing"
	"testing/synctest"
	"time"
)

// The reaper waits for an idle period, up to a maximum delay.
func TestReaperWaitsForIdle(t *testing.T) {
	for _, c := range []struct{ busy, least, want time.Duration }{
		{0, reapDelay, reapDelay},
		{0, 4 * reapDelay, 4 * reapDelay},
		{3*reapDelay + reapDelay/2, reapDelay, 5 * reapDelay},
		{time.Minute, reapDelay, reapMaxDelay},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, began := &Reaper{wake: make(chan struct{}, 1)}, time.Now()
			stop := make(chan struct{})
			go func() {
				for time.Since(began) < c.busy {
					r.Poke()
					select {
					case <-stop:
						return
					case <-time.After(reapDelay / 4):
					}
				}
			}()
			if ok, took := r.awaitIdle(t.Context(), c.least), time.Since(began); !ok || took != c.want {
				t.Errorf("busy for %v: cleaned up after %v (%v), want %v", c.busy, took, ok, c.want)
			}
			close(stop)
		})
	}
}
