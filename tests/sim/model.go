package sim

import (
	"bytes"
	"fmt"
	"slices"
	"sort"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// model is a naive reference implementation of the index. It stores every value that each key ever
// had.
type model struct {
	subs map[ids.Subgroup]*table
}

type table struct {
	keys     []string // every key ever written, sorted
	versions map[string][]value
	// unversioned marks the keys of which only the newest value is visible. Older values are stored
	// only for rollback.
	unversioned map[string]bool
}

// value is one version of a key.
type value struct {
	at      hlc.Timestamp
	bytes   []byte
	deleted bool
}

func newModel() *model { return &model{subs: map[ids.Subgroup]*table{}} }

func (m *model) table(sub ids.Subgroup) *table {
	t := m.subs[sub]
	if t == nil {
		t = &table{versions: map[string][]value{}, unversioned: map[string]bool{}}
		m.subs[sub] = t
	}
	return t
}

// at returns the state as of a timestamp.
func (m *model) at(sub ids.Subgroup, at hlc.Timestamp) index.Reader {
	return snapshot{m.table(sub), at}
}

// writer returns a writer at a timestamp, which must not precede any earlier write.
func (m *model) writer(sub ids.Subgroup, at hlc.Timestamp) index.Writer {
	return writer{snapshot{m.table(sub), at}}
}

// rollback discards all versions at or after from.
func (m *model) rollback(from hlc.Timestamp) {
	for _, t := range m.subs {
		for key, past := range t.versions {
			n := len(past)
			for n > 0 && past[n-1].at >= from {
				n--
			}
			t.versions[key] = past[:n]
		}
	}
}

// snapshot is a table as of a timestamp.
type snapshot struct {
	t  *table
	at hlc.Timestamp
}

func (m snapshot) Get(key []byte) ([]byte, bool) {
	past := m.t.versions[string(key)]
	n := sort.Search(len(past), func(i int) bool { return past[i].at > m.at })
	if n == 0 || past[n-1].deleted || n < len(past) && m.t.unversioned[string(key)] {
		return nil, false
	}
	return past[n-1].bytes, true
}

func (m snapshot) Scan(from, to []byte, fn func(key, value []byte) bool) {
	// fn may insert keys, so the position is rechecked after each call.
	for at, _ := slices.BinarySearch(m.t.keys, string(from)); at < len(m.t.keys); at++ {
		key := m.t.keys[at]
		if to != nil && key >= string(to) {
			return
		}
		if v, ok := m.Get([]byte(key)); ok && !fn([]byte(key), v) {
			return
		}
		if at >= len(m.t.keys) || m.t.keys[at] != key {
			at, _ = slices.BinarySearch(m.t.keys, key)
		}
	}
}

func (snapshot) Err() error { return nil }

func (m snapshot) Last(from, to []byte) (key, val []byte, ok bool) {
	at := len(m.t.keys)
	if to != nil {
		at, _ = slices.BinarySearch(m.t.keys, string(to))
	}
	for at--; at >= 0 && m.t.keys[at] >= string(from); at-- {
		if v, ok := m.Get([]byte(m.t.keys[at])); ok {
			return []byte(m.t.keys[at]), bytes.Clone(v), true
		}
	}
	return nil, nil, false
}

type writer struct{ snapshot }

func (w writer) Since(key []byte) (hlc.Timestamp, bool) {
	if _, ok := w.Get(key); !ok {
		return 0, false
	}
	past := w.t.versions[string(key)]
	return past[len(past)-1].at, true
}

func (w writer) Put(key, val []byte) { w.set(key, value{at: w.at, bytes: bytes.Clone(val)}) }

func (w writer) Add(key, val []byte) {
	if _, ok := w.Get(key); ok {
		panic(fmt.Sprintf("W6: Add of existing key %q", key))
	}
	w.Put(key, val)
}

func (w writer) Delete(key []byte) {
	if _, ok := w.Get(key); ok {
		w.set(key, value{at: w.at, deleted: true})
	}
}

func (w writer) PutUnversioned(key, val []byte) {
	w.t.unversioned[string(key)] = true
	w.Put(key, val)
}

func (w writer) DeleteUnversioned(key []byte) { w.Delete(key) }

func (w writer) set(key []byte, v value) {
	k := string(key)
	past, known := w.t.versions[k]
	if !known {
		at, _ := slices.BinarySearch(w.t.keys, k)
		w.t.keys = slices.Insert(w.t.keys, at, k)
	}
	if n := len(past); n > 0 && past[n-1].at == v.at {
		past = past[:n-1]
	}
	w.t.versions[k] = append(past, v)
}
