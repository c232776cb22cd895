package tasks

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// Tasks that start at any time wake a process only as often as the most frequent of them, and each keeps
// its rate.
func TestEveryWakesTasksTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var mu sync.Mutex
		wakeups, calls := map[time.Time]bool{}, map[time.Duration]int{}
		periods := []time.Duration{250 * time.Millisecond, 500 * time.Millisecond, time.Second, 2 * time.Second}
		for _, period := range periods {
			time.Sleep(137 * time.Millisecond)
			go Every(ctx, period, func() {
				mu.Lock()
				defer mu.Unlock()
				wakeups[time.Now()] = true
				calls[period]++
			})
		}
		mu.Lock()
		clear(wakeups)
		clear(calls)
		Unlocked(&mu, func() { time.Sleep(time.Minute) })
		defer mu.Unlock()
		if len(wakeups) != 240 {
			t.Errorf("%d wakeups in a minute, want 240", len(wakeups))
		}
		for _, period := range periods {
			if want := int(time.Minute / period); calls[period] != want {
				t.Errorf("%d calls with a period of %v, want %d", calls[period], period, want)
			}
		}
	})
}
