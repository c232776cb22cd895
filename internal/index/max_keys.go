package index

import (
	"bytes"
	"sync/atomic"
)

// maxKeys holds an upper bound of the live keys for each first key byte, which identifies a table
// of a state machine. New objects get ascending numbers, so most lookups of absent keys exceed the
// bound and avoid the store.
type maxKeys [256]atomic.Pointer[[]byte]

// beyond reports whether key exceeds the bound and is therefore absent. A commit that creates it
// may be in progress.
func (h *maxKeys) beyond(key []byte) bool {
	if len(key) == 0 {
		return false
	}
	greatest := h[key[0]].Load()
	return greatest == nil || greatest != unbounded && bytes.Compare(key, *greatest) > 0
}

// unbounded stands for a bound that is unknown.
var unbounded = new([]byte)

// forget makes all bounds unknown.
func (h *maxKeys) forget() {
	for i := range h {
		h[i].Store(unbounded)
	}
}

// raise extends the bound to a key that is about to become live. Only the writing goroutine calls
// it.
func (h *maxKeys) raise(key []byte) {
	if h.beyond(key) {
		h[key[0]].Store(&key)
	}
}

// loadMaxKeys initializes the subgroup's bounds from the store.
func (st *subgroup) loadMaxKeys(x *Index) {
	lo, hi := liveRange(st.id, nil, nil)
	it := x.iter(lo, hi)
	defer it.close()
	for it.SeekLT(hi) {
		key := bytes.Clone(it.Key()[prefixLen:])
		if len(key) == 0 {
			return
		}
		st.maxKeys.raise(key)
		hi = appendLive(nil, st.id, key[:1])
	}
}
