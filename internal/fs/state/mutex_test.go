package state

import (
	"sync"
	"testing"
)

func TestKillableMutex(t *testing.T) {
	var all sync.WaitGroup
	var mu Mutex
	count := 0
	for range 8 {
		all.Go(func() {
			for range 200 {
				if err := mu.Lock(t.Context()); err != nil {
					t.Error(err)
				}
				count++
				mu.Unlock()
			}
		})
	}
	all.Wait()
	if count != 1600 || !mu.TryLock() || mu.TryLock() {
		t.Errorf("count = %d, want 1600 and an unlocked mutex", count)
	}
}
