package registry

import (
	"context"
	"errors"
	"sync"
	"testing"

	"dfs/internal/leaf/errs"
)

func increment(old *int) (*int, error) {
	next := 1
	if old != nil {
		next += *old
	}
	return &next, nil
}

// RG1, RG2: concurrent updates all take effect, and a watcher sees the value only grow.
func TestConcurrentUpdates(t *testing.T) {
	const writers, rounds = 4, 25
	var store Memory
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	watcher := store.NewClient()
	wg.Go(func() { watcher.Run(ctx) })
	for _, c := range [writers]*Client{watcher, watcher, store.NewClient(), store.NewClient()} {
		wg.Go(func() {
			for range rounds {
				if err := Update(t.Context(), c, "n", increment); err != nil {
					t.Error(err)
				}
			}
		})
	}
	for last := 0; ; {
		s, changed := watcher.Snapshot()
		n, _ := Get[int](s, "n")
		if n < last {
			t.Fatalf("the value went from %d back to %d", last, n)
		}
		if last = n; n == writers*rounds {
			return
		}
		<-changed
	}
}

func TestUpdate(t *testing.T) {
	c := new(Memory).NewClient()
	update := func(fn func(*int) (*int, error)) Entry {
		if err := Update(t.Context(), c, "n", fn); err != nil {
			t.Fatal(err)
		}
		s, _ := c.Snapshot()
		return s["n"]
	}
	first := update(increment)
	if same := update(func(old *int) (*int, error) { return old, nil }); same.Revision != first.Revision {
		t.Error("an unchanged value was written")
	}
	err := Update(t.Context(), c, "n", func(old *string) (*string, error) { return old, nil })
	if !errors.Is(err, errs.Corrupt) {
		t.Errorf("updating a value of another type: %v", err)
	}
	if deleted := update(func(*int) (*int, error) { return nil, nil }); deleted.Revision != 0 {
		t.Error("the key was not deleted")
	}
}
