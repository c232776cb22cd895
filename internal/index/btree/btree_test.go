package btree

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"
)

// The tree matches a map while it grows to several levels and shrinks again, and
// snapshots do not change.
func TestTree(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	var tr Tree[int]
	want := make(map[string]int)
	type snapshot struct {
		tree Tree[int]
		want map[string]int
	}
	var snapshots []snapshot
	for i := range 20_000 {
		key := fmt.Appendf(nil, "%05d", rng.IntN(8000))
		grow := i%10_000 < 6000
		if rng.IntN(10) < 7 == grow {
			tr.Set(key, i)
			want[string(key)] = i
		} else {
			tr.Delete(key)
			delete(want, string(key))
		}
		if i%2500 == 0 {
			snapshots = append(snapshots, snapshot{tr.Snapshot(), maps.Clone(want)})
		}
	}
	for key := range maps.Clone(want) {
		if len(want) > 50 {
			tr.Delete([]byte(key))
			delete(want, key)
		}
	}
	for _, m := range append(snapshots, snapshot{tr, want}) {
		checkTree(t, &m.tree, m.want, rng)
	}
	for key := range want {
		tr.Delete([]byte(key))
	}
	if tr.root != nil || tr.count != 0 {
		t.Fatalf("an emptied tree has %d keys", tr.count)
	}
}

func checkTree(t *testing.T, tr *Tree[int], want map[string]int, rng *rand.Rand) {
	t.Helper()
	keys := slices.Sorted(maps.Keys(want))
	if tr.count != len(keys) {
		t.Fatalf("%d keys, want %d", tr.count, len(keys))
	}
	i := 0
	for k, v, ok := tr.Ceil(nil, false); ok; k, v, ok = tr.Ceil(k, true) {
		if i >= len(keys) || string(k) != keys[i] || v != want[keys[i]] {
			t.Fatalf("key %d is %q=%d", i, k, v)
		}
		i++
	}
	if i != len(keys) {
		t.Fatalf("%d keys in order, want %d", i, len(keys))
	}
	for range 500 {
		key := fmt.Sprintf("%05d", rng.IntN(8100))
		at := sort.SearchStrings(keys, key)
		k, _, ok := tr.Ceil([]byte(key), false)
		if ok != (at < len(keys)) || ok && string(k) != keys[at] {
			t.Fatalf("ceil of %q is %q", key, k)
		}
		k, _, ok = tr.Lower([]byte(key))
		if ok != (at > 0) || ok && string(k) != keys[at-1] {
			t.Fatalf("lower of %q is %q", key, k)
		}
		v, ok := tr.Get([]byte(key))
		if w, has := want[key]; ok != has || v != w {
			t.Fatalf("get of %q is %d %v", key, v, ok)
		}
	}
}
