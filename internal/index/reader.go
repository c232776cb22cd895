package index

import (
	"bytes"

	"dfs/internal/leaf/hlc"
)

// keyBufSize is the longest live key that can be looked up in the cache without allocating.
const keyBufSize = 320

// reader implements Reader.
type reader struct {
	x   *Index
	sub *subgroup
	at  hlc.Timestamp
}

// TimestampOf returns the timestamp at which r reads, or hlc.Latest if r follows the newest state.
func TimestampOf(r Reader) hlc.Timestamp {
	if v, ok := r.(interface{ Timestamp() hlc.Timestamp }); ok {
		return v.Timestamp()
	}
	return hlc.Latest
}

// Timestamp returns the timestamp at which v reads.
func (v *reader) Timestamp() hlc.Timestamp { return v.at }

// Err implements Reader.
func (v *reader) Err() error { return v.x.Err() }

// cached looks up the newest row of key in the cache (see cacheShard.get). It is separate from
// newest so that the encoded key stays on the stack.
func (v *reader) cached(key []byte) (r row, since hlc.Timestamp, ok bool) {
	var buf [keyBufSize]byte
	live := appendLive(buf[:0], v.sub.id, key)
	shard, hash := v.x.cache.shardFor(live)
	return shard.get(hash, live)
}

// newest returns the newest row of key. If the key is absent, the row is nil and since is a
// timestamp from which it has been absent.
func (v *reader) newest(key []byte) (r row, since hlc.Timestamp, ok bool) {
	if r, since, ok := v.cached(key); ok {
		return r, since, r != nil
	}
	if v.sub.maxKeys.beyond(key) {
		return nil, hlc.Timestamp(v.sub.intent.Load()), false
	}
	live := appendLive(make([]byte, 0, prefixLen+len(key)), v.sub.id, key)
	if v.x.gaps.has(live) {
		return nil, hlc.Timestamp(v.sub.intent.Load()), false
	}
	shard, hash := v.x.cache.shardFor(live)
	seq := shard.seq.Load()
	r, ok, err := v.x.kv.Get(live)
	if err != nil {
		v.x.fail(err)
		return nil, v.at, false
	}
	if ok {
		since = r.since()
	} else {
		// The intent is loaded after the lookup, so it bounds every commit that the lookup saw. The
		// same holds for the shortcuts above.
		r = nil
		since = hlc.Timestamp(v.sub.intent.Load())
	}
	shard.fill(seq, hash, live, r, since)
	return r, since, ok
}

// Get returns the value of key at the reader's timestamp.
func (v *reader) Get(key []byte) ([]byte, bool) {
	r, since, ok := v.newest(key)
	switch {
	case since > v.at:
		return v.getHistorical(key)
	case ok:
		return r.value(), true
	}
	return nil, false
}

// getHistorical looks up key in the history table only.
func (v *reader) getHistorical(key []byte) (value []byte, ok bool) {
	lo, hi := historyOf(v.sub.id, key, v.at)
	v.x.each(lo, hi, func(_, row []byte) bool {
		value, ok = visible(row)
		value = bytes.Clone(value)
		return false
	})
	return value, ok
}

// visible returns the value in a history row, or false for a tombstone.
func visible(r row) (value []byte, ok bool) {
	if r.deleted() {
		return nil, false
	}
	return r.value(), true
}

// isCurrent reports whether no commit after the reader's timestamp has begun. If so, a live
// iterator created before the call has exactly the state at that timestamp.
func (v *reader) isCurrent() bool { return hlc.Timestamp(v.sub.intent.Load()) <= v.at }

// Scan visits the keys in [from, to) at the reader's timestamp.
func (v *reader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	if v.scanGeneration(from, to, fn) {
		return
	}
	lo, hi := liveRange(v.sub.id, from, to)
	live := v.x.iter(lo, hi)
	defer live.close()
	if !v.isCurrent() {
		v.merge(live, lo, from, to, fn)
		return
	}
	for ok := live.SeekGE(lo); ok; ok = live.Next() {
		if !fn(live.Key()[prefixLen:], row(live.Value()).value()) {
			return
		}
	}
}

// Last returns the greatest key in [from, to) at the reader's timestamp.
func (v *reader) Last(from, to []byte) (key, value []byte, ok bool) {
	lo, hi := liveRange(v.sub.id, from, to)
	if live, r, known := v.lastKnown(lo, hi); known {
		return unprefixed(live, r)
	}
	seq := v.x.gaps.loadSeq()
	end := gapLimit(v.sub.id, hi)
	live := v.x.iter(lo, end)
	defer live.close()
	if !v.isCurrent() {
		return v.mergeLast(live, hi, from, to)
	}
	return unprefixed(live.last(hi, end, seq))
}

// unprefixed decodes a live key and its row. ok is false if r is nil.
func unprefixed(live []byte, r row) (key, value []byte, ok bool) {
	if r == nil {
		return nil, nil, false
	}
	return live[prefixLen:], r.value(), true
}

// lastKnown tries to answer Last for [lo, hi) from the gaps. If known is true, r is the last row,
// or nil if the range is empty.
func (v *reader) lastKnown(lo, hi []byte) (live []byte, r row, known bool) {
	seq := v.x.gaps.loadSeq()
	live, known = v.x.gaps.before(hi)
	if !known || seq%2 != 0 {
		return nil, nil, false
	}
	if bytes.Compare(live, lo) >= 0 {
		r, _, known = v.newest(live[prefixLen:])
	}
	return live, r, known && v.isCurrent() && v.x.gaps.loadSeq() == seq
}

// last moves to the last row before hi and records the gap that follows it. The cursor must have
// been created after seq was loaded, with upper bound end.
func (c cursor) last(hi, end []byte, seq uint64) (live []byte, r row) {
	if c.SeekGE(hi) {
		end = bytes.Clone(c.Key())
	}
	if !c.SeekLT(hi) {
		return nil, nil
	}
	live = bytes.Clone(c.Key())
	r = bytes.Clone(c.Value())
	c.x.gaps.learn(seq, live, end)
	return live, r
}
