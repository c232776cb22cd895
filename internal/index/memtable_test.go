package index

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"dfs/internal/index/btree"
	"dfs/internal/leaf/errs"
)

// randomChanges applies random changes to m and returns them, with New set accurately.
func randomChanges(rng *rand.Rand, m *Mem, n int) []Change {
	var all []Change
	for k := range 1 + rng.IntN(6) {
		key := fmt.Appendf(nil, "key %d", rng.IntN(60))
		_, had, _ := m.Get(key)
		c := Change{Key: key, Delete: had && rng.IntN(2) == 0}
		if !c.Delete {
			c.Value, c.New = fmt.Appendf(nil, "%d.%d", n, k), !had
		}
		all = append(all, c)
		if err := m.Apply(all[len(all)-1:]); err != nil {
			panic(err)
		}
	}
	return all
}

// walk applies the same random moves to two iterators and compares the results.
func walk(t *testing.T, rng *rand.Rand, got, want Iter) {
	t.Helper()
	for step := range 40 {
		key := fmt.Appendf(nil, "key %d", rng.IntN(70))
		var a, b bool
		switch move := rng.IntN(8); {
		case move == 0:
			a, b = got.SeekGE(key), want.SeekGE(key)
		case move == 1 || step == 0:
			a, b = got.SeekLT(key), want.SeekLT(key)
		case !want.Valid():
			continue
		case move < 5:
			a, b = got.Next(), want.Next()
		default:
			a, b = got.Prev(), want.Prev()
		}
		if a != b || got.Valid() != want.Valid() {
			t.Fatalf("X4: iterator valid = %v, want %v", a, b)
		}
		if a && (!bytes.Equal(got.Key(), want.Key()) || !bytes.Equal(got.Value(), want.Value())) {
			t.Fatalf("X4: at %q=%q, want %q=%q", got.Key(), got.Value(), want.Key(), want.Value())
		}
	}
}

// X1, X4: a memtable behaves like an unbuffered store, including for iterators that stay open
// across drains.
func TestMemtableMatchesStore(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	want, b := NewMem(), newMemtable(NewMem(), 1<<10)
	type pair struct{ got, want Iter }
	var kept []pair
	for n := range 3000 {
		if err := b.Apply(randomChanges(rng, want, n)); err != nil {
			t.Fatal(err)
		}
		key := fmt.Appendf(nil, "key %d", rng.IntN(60))
		v, ok, err := b.Get(key)
		if w, has, _ := want.Get(key); err != nil || ok != has || ok && !bytes.Equal(v, w) {
			t.Fatalf("%s is %q %v %v, want %q %v", key, v, ok, err, w, has)
		}
		if n%5 == 0 {
			from, to := []byte("key 1"), []byte("key 5")
			got, err := b.Iter(from, to)
			if err != nil {
				t.Fatal(err)
			}
			wanted, _ := want.Iter(from, to)
			kept = append(kept, pair{got, wanted})
		}
		if i := rng.IntN(10); i < len(kept) {
			walk(t, rng, kept[i].got, kept[i].want)
			if err := kept[i].got.Close(); err != nil {
				t.Fatal(err)
			}
			kept = append(kept[:i], kept[i+1:]...)
		}
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
}

// gate is a store whose Apply waits for its result on the open channel.
type gate struct {
	*Mem
	open    chan error
	mu      sync.Mutex
	batches [][]Change
}

func (g *gate) Apply(changes []Change) error {
	if err := <-g.open; err != nil {
		return err
	}
	g.mu.Lock()
	g.batches = append(g.batches, changes)
	g.mu.Unlock()
	return g.Mem.Apply(changes)
}

// X2: short-lived rows never reach the store, repeated updates reach it once, and batches stay in
// order. A failed drain is reported, and its rows stay readable.
func TestMemtableDrains(t *testing.T) {
	g := &gate{Mem: NewMem(), open: make(chan error, 1)}
	b := newMemtable(g, 1<<20)
	apply := func(changes ...Change) {
		t.Helper()
		if err := b.Apply(changes); err != nil {
			t.Fatal(err)
		}
	}
	apply(Change{Key: []byte("stays"), Value: []byte("1"), New: true})
	g.open <- nil
	if err := b.Flush(); err != nil {
		t.Fatal(err)
	}
	apply(Change{Key: []byte("goes"), Value: []byte("1"), New: true}, Change{Key: []byte("stays"), Value: []byte("2")})
	apply(Change{Key: []byte("goes"), Delete: true}, Change{Key: []byte("stays"), Delete: true})
	apply(Change{Key: []byte("stays"), Value: []byte("3"), New: true})
	apply(Change{Key: []byte("stays"), Delete: true})
	if b.active.Len() != 1 {
		t.Fatalf("memtable has %d rows, want only the tombstone of the stored key", b.active.Len())
	}
	if _, ok, err := b.Get([]byte("stays")); ok || err != nil {
		t.Fatalf("Get found a deleted key or failed: %v", err)
	}
	g.open <- nil
	if err := b.Flush(); err != nil {
		t.Fatal(err)
	}
	if len(g.batches) != 2 || len(g.batches[1]) != 1 || !g.batches[1][0].Delete || g.Len() != 0 {
		t.Fatalf("the store got %v", g.batches)
	}
	apply(Change{Key: []byte("lost"), Value: []byte("1")})
	g.open <- errs.New(errs.NoSpace, "disk full")
	if err := b.Flush(); errs.KindOf(err) != errs.NoSpace {
		t.Fatalf("Flush returned %v", err)
	}
	if err := b.Apply([]Change{{Key: []byte("k")}}); errs.KindOf(err) != errs.NoSpace {
		t.Fatalf("Apply returned %v after a drain failed", err)
	}
	if v, ok, err := b.Get([]byte("lost")); string(v) != "1" || !ok || err != nil {
		t.Fatalf("Get after a failed drain = %q, %v, %v", v, ok, err)
	}
	if err := b.Close(); errs.KindOf(err) != errs.NoSpace {
		t.Fatalf("Close returned %v", err)
	}
}

// X4: looking up a key above the greatest live key does not read the store. Historical and
// recreated values of such a key are still found, also after reopening.
func TestBeyondTheGreatestKey(t *testing.T) {
	kv := &watchedKV{KV: NewMem()}
	x := New(kv, Config{CacheBytes: -1})
	put(t, x, 10, "a1", "low")
	put(t, x, 20, "a5", "high")
	put(t, x, 30, "a5", "")
	gets := 0
	kv.afterGet = func() { gets++ }
	for range 2 {
		wantGet(t, x, 30, "a7", "")
		wantGet(t, x, 30, "b", "")
		if gets > 0 {
			t.Fatal("lookup above the greatest key read the store")
		}
		wantGet(t, x, 20, "a5", "high")
		wantGet(t, x, 30, "a5", "")
		wantGet(t, x, 10, "a5", "")
		wantGet(t, x, 30, "a1", "low")
		x, gets = New(kv, Config{CacheBytes: -1}), 0
	}
	put(t, x, 40, "a5", "again")
	wantGet(t, x, 40, "a5", "again")
	wantGet(t, x, 30, "a5", "")
	wantGet(t, x, 20, "a5", "high")
}

// The active tree is updated in place unless an iterator is open.
func TestMemtableCopiesOnlyForOpenIterators(t *testing.T) {
	b := newMemtable(NewMem(), 1<<20)
	change := func(value string) {
		t.Helper()
		if err := b.Apply([]Change{{Key: []byte("key"), Value: []byte(value)}}); err != nil {
			t.Fatal(err)
		}
	}
	iter := func() Iter {
		t.Helper()
		it, err := b.Iter([]byte("a"), []byte("z"))
		if err != nil {
			t.Fatal(err)
		}
		return it
	}
	// A plain copy of the tree shares its nodes, so it sees exactly the updates made in place.
	sees := func(alias btree.Tree[memEntry], value string) bool {
		e, _ := alias.Get([]byte("key"))
		return string(e.value) == value
	}
	change("1")
	original := b.active
	if err := iter().Close(); err != nil {
		t.Fatal(err)
	}
	change("2")
	if !sees(original, "2") {
		t.Error("Apply copied the tree with no iterator open")
	}
	open := iter()
	defer open.Close()
	change("3")
	copied := b.active
	change("4")
	if !sees(original, "2") || !sees(copied, "4") {
		t.Error("with an iterator open, want only the first Apply to copy the tree")
	}
	if !open.SeekGE([]byte("key")) || string(open.Value()) != "2" {
		t.Errorf("iterator value = %q, want the value at its creation", open.Value())
	}
}
