package index

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// model is a naive reference implementation of Index: a list of all versions of each key.
type model map[ids.Subgroup]map[string][]version

type version struct {
	at      hlc.Timestamp
	value   string
	deleted bool
}

func (m model) put(sub ids.Subgroup, key string, v version) {
	if m[sub] == nil {
		m[sub] = make(map[string][]version)
	}
	all := m[sub][key]
	newest := version{deleted: true}
	if len(all) > 0 {
		newest = all[len(all)-1]
	}
	if v.deleted && newest.deleted {
		return
	}
	if len(all) > 0 && newest.at == v.at {
		all = all[:len(all)-1]
	}
	if unversioned([]byte(key)) {
		all = nil
	}
	m[sub][key] = append(all, v)
}

// unversioned reports whether the tests write key without history.
func unversioned(key []byte) bool { return len(key) > 0 && key[0] == 2 }

func (m model) write(w Writer, sub ids.Subgroup, key []byte, v version) {
	_, existed := m.get(sub, string(key), hlc.Latest)
	m.put(sub, string(key), v)
	switch {
	case v.deleted && unversioned(key):
		w.DeleteUnversioned(key)
	case v.deleted:
		w.Delete(key)
	case unversioned(key):
		w.PutUnversioned(key, []byte(v.value))
	case !existed:
		w.Add(key, []byte(v.value))
	default:
		w.Put(key, []byte(v.value))
	}
}

func (m model) clone() model {
	c := make(model)
	for sub, keys := range m {
		c[sub] = maps.Clone(keys)
		for k, all := range c[sub] {
			c[sub][k] = slices.Clone(all)
		}
	}
	return c
}

func (m model) get(sub ids.Subgroup, key string, at hlc.Timestamp) (string, bool) {
	found := version{deleted: true}
	for _, v := range m[sub][key] {
		if v.at <= at {
			found = v
		}
	}
	return found.value, !found.deleted
}

// list returns the records in [from, to) as "key=value" in order.
func (m model) list(sub ids.Subgroup, from, to []byte, at hlc.Timestamp) (all []string) {
	for _, key := range slices.Sorted(maps.Keys(m[sub])) {
		if key < string(from) || to != nil && key >= string(to) {
			continue
		}
		if value, ok := m.get(sub, key, at); ok {
			all = append(all, key+"="+value)
		}
	}
	return all
}

// check compares Get, Scan and Last with the model.
func (m model) check(t *testing.T, r Reader, rng *rand.Rand, sub ids.Subgroup, at hlc.Timestamp) {
	t.Helper()
	for range 5 {
		key := randomKey(rng)
		want, wantOK := m.get(sub, string(key), at)
		if got, ok := r.Get(key); ok != wantOK || string(got) != want {
			t.Fatalf("X4: get %q of %d at %d: %q %v, want %q %v", key, sub, at, got, ok, want, wantOK)
		}
	}
	from, to := randomKey(rng), randomKey(rng)
	switch rng.IntN(4) {
	case 0:
		from, to = nil, nil
	case 1:
		to = nil
	}
	want := m.list(sub, from, to, at)
	var got []string
	limit := rng.IntN(2 * (len(want) + 1))
	r.Scan(from, to, func(k, v []byte) bool {
		got = append(got, string(k)+"="+string(v))
		return len(got) < limit
	})
	limit = max(limit, 1)
	if len(want) > limit {
		want = want[:limit]
	}
	if !slices.Equal(got, want) {
		t.Fatalf("X4: scan %q to %q of %d at %d:\n got %q\nwant %q", from, to, sub, at, got, want)
	}
	want = m.list(sub, from, to, at)
	k, v, ok := r.Last(from, to)
	if ok != (len(want) > 0) || ok && string(k)+"="+string(v) != want[len(want)-1] {
		t.Fatalf("X4: last of %q to %q of %d at %d: %q=%q %v, want the end of %q", from, to, sub, at, k, v, ok, want)
	}
}

func (m model) checkHistory(t *testing.T, x *Index, sub ids.Subgroup, key []byte) {
	t.Helper()
	var got, want []version
	x.History(sub, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		got = append(got, version{since, string(value), deleted})
		return true
	})
	// Creating and deleting a key at one timestamp leaves a redundant tombstone. Ignore those.
	want = slices.Clone(m[sub][string(key)])
	if unversioned(key) && len(want) > 0 && want[0].deleted {
		want = nil
	}
	slices.Reverse(want)
	drop := func(all []version) (kept []version) {
		for i, v := range all {
			if !v.deleted || i+1 < len(all) && !all[i+1].deleted {
				kept = append(kept, v)
			}
		}
		return kept
	}
	if !slices.Equal(drop(got), drop(want)) {
		t.Fatalf("history of %q of %d: %v, want %v", key, sub, got, want)
	}
}

// randomKey draws from a small key space that exercises the escaping.
func randomKey(rng *rand.Rand) []byte {
	k := make([]byte, rng.IntN(4))
	for i := range k {
		k[i] = []byte{0, 1, 2, 'a', 0xfe, 0xff}[rng.IntN(6)]
	}
	return k
}

func randomSub(rng *rand.Rand) ids.Subgroup {
	return []ids.Subgroup{0, 1, 255, 256, 65535}[rng.IntN(5)]
}

// stores runs a test on each kind of store.
func stores(t *testing.T, test func(t *testing.T, kv KV)) {
	t.Run("mem", func(t *testing.T) { test(t, NewMem()) })
	t.Run("pebble", func(t *testing.T) {
		kv, err := OpenPebble("index", PebbleConfig{
			FS: vfs.NewMem(), MemtableBytes: 64 << 10, BufferBytes: 8 << 10, BlockCacheBytes: 1 << 20,
		})
		if err != nil {
			t.Fatal(err)
		}
		test(t, kv)
	})
}

// randomWrites applies one random Tx to both x and m, starting at timestamp now, and returns its
// last timestamp.
func randomWrites(t *testing.T, x *Index, m model, rng *rand.Rand, now hlc.Timestamp) hlc.Timestamp {
	t.Helper()
	tx := x.Begin()
	now = randomTx(t, tx, m, rng, now)
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	return now
}

// randomTx is like randomWrites but uses the caller's Tx. Timestamps range from now to now+8.
func randomTx(t *testing.T, tx *Tx, m model, rng *rand.Rand, now hlc.Timestamp) hlc.Timestamp {
	t.Helper()
	for range 1 + rng.IntN(4) {
		now += hlc.Timestamp(rng.IntN(3)) // writers of other subgroups may share a timestamp
		sub := randomSub(rng)
		w := tx.Writer(sub, now)
		for range rng.IntN(6) {
			key, value := randomKey(rng), fmt.Sprintf("%d-%d", now, rng.IntN(1000))
			if rng.IntN(3) == 0 {
				m.write(w, sub, key, version{at: now, deleted: true})
			} else {
				m.write(w, sub, key, version{at: now, value: value})
			}
			if rng.IntN(4) == 0 {
				m.check(t, w, rng, sub, hlc.Latest)
			}
		}
		if rng.IntN(8) == 0 {
			deleteInScan(t, w, m, sub, now)
		}
	}
	return now
}

// deleteInScan modifies the current key and later keys from within a Scan callback.
func deleteInScan(t *testing.T, w Writer, m model, sub ids.Subgroup, now hlc.Timestamp) {
	t.Helper()
	last := ""
	n := 0
	w.Scan(nil, nil, func(k, v []byte) bool {
		key := string(k)
		if want, ok := m.get(sub, key, hlc.Latest); !ok || want != string(v) || n > 0 && key <= last {
			t.Fatalf("mutating scan returned %q=%q after %q, want %q %v", k, v, last, want, ok)
		}
		last = key
		switch n++; n % 3 {
		case 0:
			m.write(w, sub, k, version{at: now, deleted: true})
		case 1:
			later := key + "\x00"
			m.write(w, sub, []byte(later), version{at: now, deleted: true})
		case 2:
			later := key + "!"
			if len(later) < 6 {
				m.write(w, sub, []byte(later), version{at: now, value: "new"})
			}
		}
		return true
	})
}

// X4, X5: current and historical reads match the model on both stores, with no cache, a small one
// and a large one.
func TestModel(t *testing.T) {
	for _, cacheBytes := range []int{-1, 400_000, 0} {
		t.Run(fmt.Sprintf("cache=%d", cacheBytes), func(t *testing.T) {
			stores(t, func(t *testing.T, kv KV) {
				x := New(kv, Config{CacheBytes: cacheBytes})
				rng := rand.New(rand.NewPCG(1, uint64(cacheBytes)))
				m, now := make(model), hlc.Timestamp(100)
				for range 120 {
					now = randomWrites(t, x, m, rng, now)
					for range 3 {
						sub, at := randomSub(rng), now
						if rng.IntN(2) == 0 {
							at = hlc.Timestamp(rng.Int64N(int64(now) + 10))
						}
						m.check(t, x.At(sub, at), rng, sub, at)
					}
					m.checkHistory(t, x, randomSub(rng), randomKey(rng))
					if rng.IntN(50) == 0 {
						if err := x.Flush(); err != nil {
							t.Fatal(err)
						}
					}
				}
				if err := x.Close(); err != nil {
					t.Fatal(err)
				}
			})
		})
	}
}

// A discarded Tx has no effect on the store or on the next Tx.
func TestDiscard(t *testing.T) {
	kv := NewMem()
	x := New(kv, Config{})
	tx := x.Begin()
	tx.Writer(1, 50).Put([]byte("k"), []byte("v"))
	tx.SetMeta("m", []byte("v"))
	if tx.Len() != 1 {
		t.Fatalf("Len %d", tx.Len())
	}
	tx.Discard()
	tx = x.Begin()
	w := tx.Writer(1, 10)
	if _, ok := w.Get([]byte("k")); ok || tx.Len() != 0 {
		t.Fatal("discarded write is visible")
	}
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	if _, ok := x.Meta("m"); ok || x.Newest(1) != 10 || kv.Len() != 1 {
		t.Fatalf("discarded Tx had an effect: Newest = %d, store has %d rows", x.Newest(1), kv.Len())
	}
}

// X5: a value replaced at its own timestamp leaves no history row, and a key created and deleted in
// one Tx leaves only a tombstone.
func TestSameTimestamp(t *testing.T) {
	kv := &watchedKV{KV: NewMem()}
	x := New(kv, Config{})
	counts := make(map[byte]int)
	kv.beforeApply = func(changes []Change) {
		clear(counts)
		for _, c := range changes {
			counts[c.Key[0]]++
		}
	}
	commit := func(at hlc.Timestamp, keys string, value string) {
		tx := x.Begin()
		w := tx.Writer(1, at)
		for i := range keys {
			w.Put([]byte(keys[i:i+1]), []byte(value))
			if value == "" {
				w.Delete([]byte(keys[i : i+1]))
			}
		}
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	commit(10, "aaaa", "v")
	if counts[tableLive] != 1 || counts[tableHistory] != 0 {
		t.Fatalf("rows by table after repeated puts: %v", counts)
	}
	commit(10, "aaaa", "w")
	if counts[tableLive] != 1 || counts[tableHistory] != 0 {
		t.Fatalf("rows by table after a second Tx at the same timestamp: %v", counts)
	}
	commit(11, "b", "")
	if counts[tableLive] != 0 || counts[tableHistory] != 1 {
		t.Fatalf("rows by table after create and delete: %v", counts)
	}
	wantGet(t, x, 10, "a", "w")
	wantGet(t, x, 9, "a", "")
}

// A Tx must not commit after a failed read, because its writes may be wrong.
func TestFailedReadFailsCommit(t *testing.T) {
	kv := &watchedKV{KV: NewMem()}
	x := New(kv, Config{})
	put(t, x, 10, "kk", "raises maxKeys above k")
	kv.getErr = errs.New(errs.Corrupt, "bad block")
	kv.beforeApply = func([]Change) { t.Fatal("committed") }
	tx := x.Begin()
	tx.Writer(1, 10).Put([]byte("k"), []byte("v"))
	if err := tx.Commit(); !errors.Is(err, errs.Corrupt) || !errors.Is(x.Err(), errs.Corrupt) {
		t.Fatalf("commit: %v, Err: %v", err, x.Err())
	}
}

// X3: a decreasing timestamp panics.
func TestTimeGoesForward(t *testing.T) {
	x := New(NewMem(), Config{})
	tx := x.Begin()
	tx.Writer(1, 10)
	tx.Writer(2, 5)
	tx.Writer(1, 10)
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if msg := fmt.Sprint(recover()); !strings.Contains(msg, "X3") {
			t.Fatalf("panic %q", msg)
		}
	}()
	x.Begin().Writer(1, 9)
	t.Fatal("X3: no panic")
}

// Current reads never touch the history table, so old versions cannot slow them down.
func TestLiveScanReadsNoHistory(t *testing.T) {
	kv := &watchedKV{KV: NewMem()}
	x := New(kv, Config{})
	for i := range 100 {
		tx := x.Begin()
		w := tx.Writer(1, hlc.Timestamp(i+1))
		w.Put([]byte("same"), []byte("v"))
		w.Put(fmt.Appendf(nil, "k%d", i), []byte("v"))
		w.Delete(fmt.Appendf(nil, "k%d", i-1))
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	tables := make(map[byte]int)
	kv.onIter = func(from []byte) { tables[from[0]]++ }
	r := x.At(1, 100)
	r.Scan(nil, nil, func(_, _ []byte) bool { return true })
	r.Last(nil, nil)
	r.Get([]byte("k5"))
	r.Get([]byte("never"))
	if tables[tableHistory] != 0 || tables[tableLive] != 2 {
		t.Fatalf("iterators by table: %v", tables)
	}
	x.At(1, 99).Scan(nil, nil, func(_, _ []byte) bool { return true })
	if tables[tableHistory] != 1 {
		t.Fatalf("historical scan did not read the history table: %v", tables)
	}
}

// The caller may retain the results of Get and Last, and reuse the arguments of Put.
func TestValuesAreCopied(t *testing.T) {
	stores(t, func(t *testing.T, kv KV) {
		x := New(kv, Config{})
		key, value := []byte("key"), []byte("value")
		for i := range 3 {
			tx := x.Begin()
			w := tx.Writer(1, hlc.Timestamp(i+1))
			w.Put(key, value)
			clear(key)
			clear(value)
			if v, ok := w.Get([]byte("key")); !ok || string(v) != "value" {
				t.Fatalf("%q %v", v, ok)
			}
			if err := tx.Commit(); err != nil {
				t.Fatal(err)
			}
			copy(key, "key")
			copy(value, "value")
		}
		live, _ := x.At(1, 3).Get(key)
		past, _ := x.At(1, 1).Get(key)
		lastKey, last, _ := x.At(1, 1).Last(nil, nil)
		for i := range 200 {
			tx := x.Begin()
			tx.Writer(1, hlc.Timestamp(10+i)).Put(key, bytes.Repeat([]byte("x"), 1000))
			if err := tx.Commit(); err != nil {
				t.Fatal(err)
			}
		}
		for _, v := range [][]byte{live, past, last} {
			if string(v) != "value" {
				t.Fatalf("retained value changed to %q", v)
			}
		}
		if string(lastKey) != "key" {
			t.Fatalf("retained key changed to %q", lastKey)
		}
	})
}
