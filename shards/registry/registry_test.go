package registry

import (
	"context"
	"errors"
	"sync"
	"testing"

	"dfs/internal/leaf/errs"
)

func init() {
	Declare[int]("n")
	Declare[pair]("pair/")
}

type pair struct{ A, B int }

// RG3, RG4.
func TestValuesOfLaterRelease(t *testing.T) {
	var store Memory
	c := store.NewClient()
	if err := store.Put(t.Context(), "pair/1", 0, []byte(`{"A":1,"B":2,"C":3}`)); err != nil {
		t.Fatal(err)
	}
	err := Update(t.Context(), c, "pair/1", func(p *pair) (*pair, error) { return &pair{p.B, p.A}, nil })
	if s, _ := c.Snapshot(); err != nil || string(s["pair/1"].Value) != `{"A":2,"B":1,"C":3}` {
		t.Errorf("the update has left %s: %v", s["pair/1"].Value, err)
	}
	if Validate("pair/1", []byte(`{"A":"one"}`)) == nil || Validate("later/1", []byte(`{"A":"one"}`)) != nil {
		t.Error("Validate must refuse a value of another type, and only for a key that this binary reads")
	}
	if err := Update(t.Context(), c, "undeclared", increment); !errors.Is(err, errs.Invalid) {
		t.Errorf("updating a key that Validate would not check: %v", err)
	}
	defer func() { _ = recover() }()
	_, ok := Get[pair](Snapshot{"pair/1": {Value: []byte(`[]`)}}, "pair/1")
	t.Errorf("Get has returned %t for a value that it cannot decode", ok)
}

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
