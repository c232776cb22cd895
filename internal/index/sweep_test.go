package index

import (
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// retention is a set of retained timestamps: all at or after from, plus the earlier cuts.
type retention struct {
	from hlc.Timestamp
	cuts []hlc.Timestamp
}

func (k *retention) retained(since, until hlc.Timestamp) bool {
	return until > max(since, k.from) ||
		slices.ContainsFunc(k.cuts, func(c hlc.Timestamp) bool { return since <= c && c < until })
}

// advance expires random timestamps.
func (k *retention) advance(rng *rand.Rand, now hlc.Timestamp) {
	from := k.from + hlc.Timestamp(rng.Int64N(int64(now-k.from)+1))
	for range rng.IntN(3) {
		if from > k.from {
			k.cuts = append(k.cuts, k.from+hlc.Timestamp(rng.Int64N(int64(from-k.from))))
		}
	}
	k.from = from
	k.cuts = slices.DeleteFunc(k.cuts, func(hlc.Timestamp) bool { return rng.IntN(4) == 0 })
}

func deleteRows(t *testing.T, x *Index, rows [][]byte) {
	t.Helper()
	tx := x.Begin()
	tx.DeleteRows(rows)
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
}

// X8: reads at retained timestamps are unaffected by a Sweep that is interleaved with writes, in
// batches of any size.
func TestSweep(t *testing.T) {
	stores(t, func(t *testing.T, kv KV) {
		x := New(kv, Config{})
		rng := rand.New(rand.NewPCG(3, 4))
		m, now, k := make(model), hlc.Timestamp(100), &retention{}
		check := func() {
			for range 3 {
				sub, at := randomSub(rng), k.from+hlc.Timestamp(rng.Int64N(int64(now-k.from)+1))
				if len(k.cuts) > 0 && rng.IntN(2) == 0 {
					at = k.cuts[rng.IntN(len(k.cuts))]
				}
				m.check(t, x.At(sub, at), rng, sub, at)
			}
		}
		found := 0
		for range 150 {
			now = randomWrites(t, x, m, rng, now)
			k.advance(rng, now)
			s, more := x.Sweep(randomSub(rng), anyKey(k.retained)), true
			for more {
				var rows [][]byte
				rows, more = s.Next(1 + rng.IntN(30))
				found += len(rows)
				for rng.IntN(3) == 0 {
					now = randomWrites(t, x, m, rng, now+1)
				}
				deleteRows(t, x, rows)
				check()
			}
		}
		if found < 100 {
			t.Fatalf("only %d rows were found", found)
		}
		if err := x.Err(); err != nil {
			t.Fatal(err)
		}
	})
}

// X8: Sweep spares a tombstone that is shadowed by a live row with the same timestamp, because that
// row takes over its history key when superseded.
func TestSweepHidden(t *testing.T) {
	x := New(NewMem(), Config{})
	change := func(at hlc.Timestamp, value string) {
		tx := x.Begin()
		w := tx.Writer(1, at)
		w.Delete([]byte("k"))
		w.Put([]byte("k"), []byte(value))
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	change(10, "old")
	change(20, "kept")
	k := retention{from: 30, cuts: []hlc.Timestamp{20}}
	rows, _ := x.Sweep(1, anyKey(k.retained)).Next(100)
	change(40, "new")
	deleteRows(t, x, rows)
	if v, ok := x.At(1, 20).Get([]byte("k")); string(v) != "kept" {
		t.Fatalf("X8: Get at a retained timestamp = %q, %v", v, ok)
	}
	if _, ok := x.At(1, 10).Get([]byte("k")); ok {
		t.Fatal("X8: expired version was not collected")
	}
}

// X8: if only the current state is retained, Sweep collects all history.
func TestSweepLeavesNothing(t *testing.T) {
	kv := NewMem()
	x := New(kv, Config{})
	rng := rand.New(rand.NewPCG(5, 6))
	m, now := make(model), hlc.Timestamp(100)
	subs := []ids.Subgroup{0, 1, 255, 256, 65535}
	for range 50 {
		now = randomWrites(t, x, m, rng, now+1)
	}
	// The tombstone of a key recreated at the same timestamp is shadowed by the live row and
	// remains.
	hidden := func(sub ids.Subgroup, key string) bool {
		_, ok := m.get(sub, key, now)
		return ok
	}
	k := &retention{from: now + 1}
	for _, sub := range subs {
		s, more := x.Sweep(sub, anyKey(k.retained)), true
		for more {
			var rows [][]byte
			rows, more = s.Next(7)
			deleteRows(t, x, rows)
		}
		lo, hi := historyRange(sub, nil, nil)
		x.each(lo, hi, func(key, value []byte) bool {
			raw := appendUnescaped(nil, key[prefixLen:len(key)-historyEnd])
			if !row(value).deleted() || !hidden(sub, string(raw)) {
				t.Errorf("X8: key %q of subgroup %d still has a row at %d", raw, sub, rowTime(key))
			}
			return true
		})
		m.check(t, x.At(sub, now), rng, sub, now)
	}
}

// Values visits every value that exists throughout the call, even if it moves to history meanwhile.
func TestValues(t *testing.T) {
	x := New(NewMem(), Config{})
	put := func(at hlc.Timestamp, key, value string) {
		tx := x.Begin()
		tx.Writer(1, at).Put([]byte(key), []byte(value))
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	for _, v := range []version{{at: 10, value: "1"}, {at: 10, value: "2"}, {at: 20, value: "3"}} {
		for _, key := range []string{"a", "b", "c", "d"} {
			put(v.at, key, key+v.value)
		}
	}
	seen := map[string]bool{}
	at := hlc.Timestamp(30)
	x.Values(1, []byte("a"), []byte("d"), func(_, value []byte) bool {
		seen[string(value)] = true
		put(at, "c", "c4")
		at++
		return true
	})
	for _, want := range []string{"a2", "a3", "b2", "b3", "c2", "c3"} {
		if !seen[want] {
			t.Errorf("%s was not visited", want)
		}
	}
	if seen["d3"] || seen["a1"] {
		t.Error("visited a value that is out of range or was never visible")
	}
}

// anyKey applies one retention rule to all keys.
func anyKey(seen func(since, until hlc.Timestamp) bool) func(Version) bool {
	return func(v Version) bool { return seen(v.Since, v.Until) }
}

// A deletion after Sweep.Complete stays known to ChangedKeys, although the value is not retained.
func TestSweepKeepsRecentTombstones(t *testing.T) {
	key := []byte("k")
	for complete, want := range map[hlc.Timestamp]bool{19: true, 20: false} {
		x := New(NewMem(), Config{})
		tx := x.Begin()
		tx.Writer(1, 10).Put(key, []byte("v"))
		tx.Writer(1, 20).Delete(key)
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
		s := x.Sweep(1, func(v Version) bool { return v.Value == nil })
		s.Complete = complete
		rows, _ := s.Next(100)
		tx = x.Begin()
		tx.DeleteRows(rows)
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
		found := false
		x.ChangedKeys(1, nil, nil, 15, 25, func([]byte) bool {
			found = true
			return false
		})
		if _, exists := x.At(1, 15).Get(key); exists || found != want {
			t.Errorf("with Complete at %d, the value exists: %v; the deletion is found: %v", complete, exists, found)
		}
	}
}
