package archive

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// While the first object takes long, inOrder goes on with as many others as their size allows.
func TestInOrderCountsBytes(t *testing.T) {
	for size, want := range map[int64]int{roundSize: maxUnused, windowBytes / 100: 400, windowBytes / 4: 16} {
		synctest.Test(t, func(t *testing.T) {
			var running, begun atomic.Int64
			get := func(_ context.Context, i int) (int, error) {
				begun.Add(1)
				if running.Add(1) > windowRequests {
					t.Error("too many calls run at a time")
				}
				defer running.Add(-1)
				time.Sleep(time.Millisecond)
				if i == 0 {
					time.Sleep(time.Hour)
					if int(begun.Load()) != want {
						t.Errorf("%d objects of %d bytes are in memory, want %d", begun.Load(), size, want)
					}
				}
				return i, nil
			}
			next := 0
			err := inOrder(t.Context(), 2*maxUnused, sameSize(size), get, func(i, v int) error {
				if i != next || v != next {
					t.Fatalf("result %d is %d, in place of %d", i, v, next)
				}
				next++
				return nil
			})
			if err != nil || next != 2*maxUnused {
				t.Errorf("%d results: %v", next, err)
			}
		})
	}
}
