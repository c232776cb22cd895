package index

import (
	"bytes"

	"dfs/internal/leaf/hlc"
)

// writer implements Writer by layering the Tx's overlay over the newest committed state.
type writer struct {
	t         *Tx
	committed reader // reads at hlc.Latest
	at        hlc.Timestamp
	keyBuf    [keyBufSize]byte
}

// Err implements Reader.
func (w *writer) Err() error { return w.committed.Err() }

// pending returns the overlay's entry of key.
func (w *writer) pending(key []byte) (*pending, bool) {
	if w.t.overlay.Len() == 0 {
		return nil, false
	}
	return w.t.overlay.Get(appendLive(w.keyBuf[:0], w.committed.sub.id, key))
}

// newest returns the row that key has now, nil if it is absent.
func (w *writer) newest(key []byte) (r row, p *pending) {
	if p, ok := w.pending(key); ok {
		return p.row, p
	}
	r, _, _ = w.committed.newest(key)
	return r, nil
}

// Get returns the newest value of key.
func (w *writer) Get(key []byte) ([]byte, bool) {
	r, _ := w.newest(key)
	if r == nil {
		return nil, false
	}
	return r.value(), true
}

// Put sets key to value.
func (w *writer) Put(key, value []byte) {
	old, p := w.newest(key)
	w.supersede(key, old)
	w.put(key, value, old, p)
}

// Add sets the value of a key that does not exist.
func (w *writer) Add(key, value []byte) {
	var old row // the key may have been deleted earlier in this Tx
	p, ok := w.pending(key)
	if ok {
		old = p.row
	}
	w.put(key, value, old, p)
}

// PutUnversioned sets key to value without recording history.
func (w *writer) PutUnversioned(key, value []byte) {
	old, p := w.newest(key)
	w.put(key, value, old, p)
}

func (w *writer) put(key, value []byte, old row, p *pending) {
	n := prefixLen + len(key)
	buf := appendLive(make([]byte, 0, n+sinceLen+len(value)), w.committed.sub.id, key)
	if old == nil {
		w.committed.sub.maxKeys.raise(buf[prefixLen:n:n])
	}
	buf = appendRow(buf, w.at, value)
	w.set(buf[:n:n], buf[n:], old, p)
}

// Delete removes key.
func (w *writer) Delete(key []byte) {
	old, p := w.newest(key)
	if old == nil {
		return
	}
	w.supersede(key, old)
	// Even a key created at this timestamp needs a tombstone, because it may have older rows.
	w.t.out = append(w.t.out, Change{Key: w.historyKey(key, w.at)})
	w.set(appendLive(nil, w.committed.sub.id, key), nil, old, p)
}

// DeleteUnversioned removes key without recording history.
func (w *writer) DeleteUnversioned(key []byte) {
	if old, p := w.newest(key); old != nil {
		w.set(appendLive(nil, w.committed.sub.id, key), nil, old, p)
	}
}

// supersede moves the old row of key to history, unless it has the writer's timestamp and so can
// never be read again.
func (w *writer) supersede(key []byte, old row) {
	if old != nil && old.since() < w.at {
		w.t.out = append(w.t.out, Change{Key: w.historyKey(key, old.since()), Value: old})
	}
}

func (w *writer) historyKey(key []byte, since hlc.Timestamp) []byte {
	return appendHistory(make([]byte, 0, prefixLen+len(key)+historyEnd+2), w.committed.sub.id, key, since)
}

// set stores r in the overlay. old is the key's previous row and p its overlay entry; either may be
// nil.
func (w *writer) set(live []byte, r, old row, p *pending) {
	w.t.changed++
	w.t.noteListed(w.committed.sub.id, listedChange{key: live[prefixLen:], row: r, at: w.at, existed: old != nil})
	if p != nil {
		p.row = r
		p.since = w.at
		return
	}
	w.t.overlay.Set(live, &pending{row: r, since: w.at, inStore: old != nil})
}

// Scan visits the keys in [from, to), merging the overlay over the store.
func (w *writer) Scan(from, to []byte, fn func(key, value []byte) bool) {
	lo, hi := liveRange(w.committed.sub.id, from, to)
	it := w.committed.x.iter(lo, hi)
	defer it.close()
	it.SeekGE(lo)
	k, p, inOverlay := w.t.overlay.Ceil(lo, false)
	changed := w.t.changed
	for {
		inOverlay = inOverlay && bytes.Compare(k, hi) < 0
		if !inOverlay && !it.Valid() {
			return
		}
		var key []byte
		var r row
		covered := inOverlay && (!it.Valid() || bytes.Compare(k, it.Key()) <= 0)
		if covered {
			key = k
			r = p.row
		} else {
			key = it.Key()
			r = it.Value()
		}
		if r != nil && !fn(key[prefixLen:], r.value()) {
			return
		}
		if covered || w.t.changed != changed {
			changed = w.t.changed
			k, p, inOverlay = w.t.overlay.Ceil(key, true)
		}
		if it.Valid() && bytes.Compare(it.Key(), key) <= 0 {
			it.Next()
		}
	}
}

// Last returns the greatest key in [from, to).
func (w *writer) Last(from, to []byte) (key, value []byte, ok bool) {
	lo, hi := liveRange(w.committed.sub.id, from, to)
	k, p, inOverlay := w.t.overlay.Lower(hi)
	if live, r, known := w.committed.lastKnown(lo, hi); known {
		for inOverlay && bytes.Compare(k, lo) >= 0 && bytes.Compare(k, live) >= 0 {
			if p.row != nil {
				return unprefixed(k, p.row)
			}
			known = !bytes.Equal(k, live) // if this Tx deleted live, its predecessor is needed
			k, p, inOverlay = w.t.overlay.Lower(k)
		}
		if known {
			return unprefixed(live, r)
		}
		k, p, inOverlay = w.t.overlay.Lower(hi)
	}
	seq := w.committed.x.gaps.loadSeq()
	end := gapLimit(w.committed.sub.id, hi)
	it := w.committed.x.iter(lo, end)
	defer it.close()
	it.last(hi, end, seq)
	for {
		inOverlay = inOverlay && bytes.Compare(k, lo) >= 0
		if !inOverlay && !it.Valid() {
			return nil, nil, false
		}
		if !inOverlay || it.Valid() && bytes.Compare(it.Key(), k) > 0 {
			return unprefixed(bytes.Clone(it.Key()), bytes.Clone(it.Value()))
		}
		if p.row != nil {
			return unprefixed(k, p.row)
		}
		if it.Valid() && bytes.Equal(it.Key(), k) {
			it.Prev()
		}
		k, p, inOverlay = w.t.overlay.Lower(k)
	}
}
