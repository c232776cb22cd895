package index

import (
	"bytes"
	"encoding/binary"
	"maps"
	"math"
	"sync"
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Reader reads one subgroup as of one timestamp. It is safe for concurrent use, including during a
// commit.
type Reader interface {
	// Get returns the value of key. The caller may retain it but must not modify it.
	Get(key []byte) (value []byte, ok bool)
	// Scan calls fn for the keys in [from, to) in ascending order until fn returns false. A nil to
	// means no bound. key and value are valid only during the call.
	Scan(from, to []byte, fn func(key, value []byte) bool)
	// Last returns the greatest key in [from, to) and its value. The caller may retain them but
	// must not modify them.
	Last(from, to []byte) (key, value []byte, ok bool)
	// Err returns the first error of the Reader's Scope or, if it reads an Index directly, of that Index. A
	// read that fails misses rows, so results are valid only if Err is nil afterwards.
	Err() error
}

// A Source gives Readers at any timestamp. *Index implements it, and documents the methods.
type Source interface {
	At(sub ids.Subgroup, at hlc.Timestamp) Reader
	Since(sub ids.Subgroup, key []byte, at hlc.Timestamp) (since hlc.Timestamp, ok bool)
	Superseded(sub ids.Subgroup, from, to []byte, fn func(Version) bool)
}

// Writer reads and modifies the newest state of one subgroup, including its Tx's uncommitted
// changes. Only the Tx's goroutine may use it. A Scan callback may write; the scan sees changes to
// keys after the current one.
type Writer interface {
	Reader
	// Since returns the timestamp at which key got its value. ok is false if it has none.
	Since(key []byte) (since hlc.Timestamp, ok bool)
	// Put sets the value of key. Both are copied.
	Put(key, value []byte)
	// Add is Put for a key that the caller knows to be absent. It skips the lookup.
	Add(key, value []byte)
	// Delete removes key; if it does not exist nothing happens.
	Delete(key []byte)
	// PutUnversioned and DeleteUnversioned are like Put and Delete but record no history. A Reader
	// at a timestamp before the key's latest change does not see the key. A key must be either
	// always or never versioned.
	PutUnversioned(key, value []byte)
	DeleteUnversioned(key []byte)
}

// DefaultCacheBytes is the default of Config.CacheBytes.
const DefaultCacheBytes = 32 << 20

// Config holds the settings of an Index. The zero value selects the defaults.
type Config struct {
	CacheBytes int // CacheBytes bounds the cache of newest values. A negative value disables the cache.
	// Damaged is as in PebbleConfig. It makes New read as little as it can, and lookups of absent keys slower.
	Damaged bool
}

// Index is a multi-version ordered key-value store, partitioned by subgroup.
type Index struct {
	kv    KV
	cache *cache
	gaps  gaps
	tx    Tx // reused by every Begin

	families map[family]*familyState // cache of the writing goroutine

	mu   sync.Mutex // serialises additions to subs
	subs atomic.Pointer[map[ids.Subgroup]*subgroup]

	err atomic.Pointer[error]
}

// New opens the index stored in kv and takes ownership of kv.
func New(kv KV, cfg Config) *Index {
	switch {
	case cfg.CacheBytes == 0:
		cfg.CacheBytes = DefaultCacheBytes
	case cfg.CacheBytes < 0:
		cfg.CacheBytes = 0
	}
	x := &Index{kv: kv, cache: newCache(cfg.CacheBytes), families: make(map[family]*familyState)}
	x.tx.x = x
	subs := make(map[ids.Subgroup]*subgroup)
	x.each([]byte{tableNewest}, []byte{tableNewest + 1}, func(key, value []byte) bool {
		st := &subgroup{id: ids.Subgroup(binary.BigEndian.Uint16(key[1:]))}
		newest := int64(binary.BigEndian.Uint64(value))
		st.intent.Store(newest)
		st.newest.Store(newest)
		subs[st.id] = st
		return true
	})
	for _, st := range subs {
		if cfg.Damaged {
			st.maxKeys.forget()
		} else {
			st.loadMaxKeys(x)
		}
	}
	x.subs.Store(&subs)
	return x
}

// subgroup is the in-memory state of one subgroup.
type subgroup struct {
	id      ids.Subgroup
	intent  atomic.Int64 // hlc.Timestamp; no later commit has reached the store
	newest  atomic.Int64 // hlc.Timestamp: all commits up to it are visible
	maxKeys maxKeys      // raised before a key reaches the store
}

// subgroup returns the state of a subgroup, creating it on first use.
func (x *Index) subgroup(sub ids.Subgroup) *subgroup {
	if st := (*x.subs.Load())[sub]; st != nil {
		return st
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if st := (*x.subs.Load())[sub]; st != nil {
		return st
	}
	st := &subgroup{id: sub}
	st.intent.Store(math.MinInt64)
	subs := maps.Clone(*x.subs.Load())
	subs[sub] = st
	x.subs.Store(&subs)
	return st
}

// Newest returns the newest timestamp committed in the subgroup, or 0. All commits up to it are
// fully visible.
func (x *Index) Newest(sub ids.Subgroup) hlc.Timestamp {
	return hlc.Timestamp(x.subgroup(sub).newest.Load())
}

// At returns a Reader of the subgroup as of a timestamp. If at is after the newest commit, each
// read sees the state that is current when it runs.
func (x *Index) At(sub ids.Subgroup, at hlc.Timestamp) Reader {
	return &reader{x: x, sub: x.subgroup(sub), at: at}
}

// Meta returns the committed value that SetMeta stored under key.
func (x *Index) Meta(key string) ([]byte, bool) {
	value, ok, err := x.kv.Get(metaKey(key))
	if err != nil {
		x.fail(err)
	}
	return value, ok && err == nil
}

func metaKey(key string) []byte { return append([]byte{tableMeta}, key...) }

// History calls fn for every version of a key, the newest first, until fn returns false. A version
// with deleted set has no value. value is valid only during the call.
func (x *Index) History(sub ids.Subgroup, key []byte, fn func(since hlc.Timestamp, value []byte, deleted bool) bool) {
	v := reader{x: x, sub: x.subgroup(sub), at: hlc.Latest}
	live := hlc.Latest
	if r, _, _ := v.newest(key); r != nil {
		live = r.since()
		if !fn(live, r.value(), false) {
			return
		}
	}
	lo, hi := historyOf(sub, key, hlc.Latest)
	x.each(lo, hi, func(k, value []byte) bool {
		since := rowTime(k)
		if live != hlc.Latest && since >= live {
			return true // shadowed (X5), or superseded after live was read
		}
		if r := row(value); !r.deleted() {
			return fn(since, r.value(), false)
		}
		return fn(since, nil, true)
	})
}

// Err returns the first error from the store. Once it is set, commits fail and read results must be
// discarded.
func (x *Index) Err() error {
	if p := x.err.Load(); p != nil {
		return *p
	}
	return nil
}

// Condemn makes all later reads and commits fail with err, as if the store had reported it. It is
// for an owner that has found the contents to be wrong.
func (x *Index) Condemn(err error) { x.fail(err) }

// fail records err if it is the first error.
func (x *Index) fail(err error) {
	if errs.KindOf(err) == errs.OK {
		return
	}
	x.err.CompareAndSwap(nil, &err)
}

// Rows returns an iterator over a snapshot of all raw rows, for a state transfer. Applying them to
// an empty KV reproduces the index.
func (x *Index) Rows() (Iter, error) { return x.kv.Iter([]byte{0}, []byte{0xff}) }

// Flush makes everything committed durable.
func (x *Index) Flush() error {
	if err := x.kv.Flush(); err != nil {
		x.fail(err)
	}
	return x.Err()
}

// Close closes the store. Unflushed commits may be lost. No Reader may be in use.
func (x *Index) Close() error { return x.kv.Close() }

// each calls fn for the rows of the store in [lo, hi) until it returns false.
func (x *Index) each(lo, hi []byte, fn func(key, value []byte) bool) {
	it := x.iter(lo, hi)
	defer it.close()
	for ok := it.SeekGE(lo); ok && fn(it.Key(), it.Value()); {
		ok = it.Next()
	}
}

// any reports whether the store has a row in [lo, hi).
func (x *Index) any(lo, hi []byte) bool {
	it := x.iter(lo, hi)
	defer it.close()
	return it.SeekGE(lo)
}

// cursor is an iterator that reports its errors to the index.
type cursor struct {
	Iter
	x *Index
}

func (x *Index) iter(lo, hi []byte) cursor {
	if bytes.Compare(lo, hi) >= 0 {
		return cursor{&memIter{}, x} // some stores reject empty or inverted bounds
	}
	it, err := x.kv.Iter(lo, hi)
	if err != nil {
		x.fail(err)
		it = &memIter{}
	}
	return cursor{it, x}
}

func (c cursor) close() {
	if err := c.Iter.Close(); err != nil {
		c.x.fail(err)
	}
}
