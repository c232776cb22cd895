package index

import (
	"bytes"

	"dfs/internal/hlc"
)

// keyRoom is how long a live key may be to be looked up in the cache without an allocation.
const keyRoom = 320

// view is a Reader.
type view struct {
	x   *Index
	sub *subgroup
	at  hlc.Timestamp
}

// MomentOf returns as of when a Reader of an Index shows it; hlc.Latest for one that shows what is newest.
func MomentOf(r Reader) hlc.Timestamp {
	if v, ok := r.(interface{ Moment() hlc.Timestamp }); ok {
		return v.Moment()
	}
	return hlc.Latest
}

// Moment returns the moment that the view shows.
func (v *view) Moment() hlc.Timestamp { return v.at }

// cached looks for the newest row of key in the cache; nil with ok set means absent since then. It is
// apart from newest so that the key stays on the stack.
func (v *view) cached(key []byte) (r row, since hlc.Timestamp, ok bool) {
	var room [keyRoom]byte
	live := appendLive(room[:0], v.sub.id, key)
	shard, hash := v.x.cache.at(live)
	return shard.get(hash, live)
}

// newest returns the newest row of key, nil if it is absent. For an absent key since is a moment from
// which on it has been absent.
func (v *view) newest(key []byte) (r row, since hlc.Timestamp, ok bool) {
	if r, since, ok := v.cached(key); ok {
		return r, since, r != nil
	}
	if v.sub.high.beyond(key) {
		return nil, hlc.Timestamp(v.sub.intent.Load()), false
	}
	live := appendLive(make([]byte, 0, prefixLen+len(key)), v.sub.id, key)
	if v.x.gaps.has(live) {
		return nil, hlc.Timestamp(v.sub.intent.Load()), false
	}
	shard, hash := v.x.cache.at(live)
	epoch := shard.epoch.Load()
	r, ok, err := v.x.kv.Get(live)
	if err != nil {
		v.x.fail(err)
		return nil, v.at, false
	}
	if ok {
		since = r.since()
	} else {
		// What the store, or above high, showed was committed at the intent or before, seen after it was asked.
		r, since = nil, hlc.Timestamp(v.sub.intent.Load())
	}
	shard.fill(epoch, hash, live, r, since)
	return r, since, ok
}

// Get returns the value that key had at the view's moment.
func (v *view) Get(key []byte) ([]byte, bool) {
	r, since, ok := v.newest(key)
	switch {
	case since > v.at:
		return v.past(key)
	case ok:
		return r.value(), true
	}
	return nil, false
}

// past returns the value that key had, from history alone.
func (v *view) past(key []byte) (value []byte, ok bool) {
	lo, hi := historyOf(v.sub.id, key, v.at)
	v.x.each(lo, hi, func(_, row []byte) bool {
		value, ok = visible(row)
		value = bytes.Clone(value)
		return false
	})
	return value, ok
}

// visible turns a history row into what a reader sees.
func visible(r row) (value []byte, ok bool) {
	if r.deleted() {
		return nil, false
	}
	return r.value(), true
}

// exact reports whether an iterator over live that was taken before shows the view's moment. Until
// a commit beyond the moment begins, it does.
func (v *view) exact() bool { return hlc.Timestamp(v.sub.intent.Load()) <= v.at }

// Scan shows the keys in [from, to) at the view's moment.
func (v *view) Scan(from, to []byte, fn func(key, value []byte) bool) {
	lo, hi := liveRange(v.sub.id, from, to)
	live := v.x.iter(lo, hi)
	defer live.close()
	if !v.exact() {
		v.merge(live, lo, from, to, fn)
		return
	}
	for ok := live.SeekGE(lo); ok; ok = live.Next() {
		if !fn(live.Key()[prefixLen:], row(live.Value()).value()) {
			return
		}
	}
}

// Last returns the greatest key in [from, to) at the view's moment.
func (v *view) Last(from, to []byte) (key, value []byte, ok bool) {
	lo, hi := liveRange(v.sub.id, from, to)
	if live, r, known := v.lastKnown(lo, hi); known {
		return unprefixed(live, r)
	}
	epoch, end := v.x.gaps.now(), after(tableLive, v.sub.id)
	live := v.x.iter(lo, end)
	defer live.close()
	if !v.exact() {
		return v.mergeLast(live, hi, from, to)
	}
	return unprefixed(live.last(hi, end, epoch))
}

// unprefixed returns what a reader sees of a live row, which is nil if there is none.
func unprefixed(live []byte, r row) (key, value []byte, ok bool) {
	if r == nil {
		return nil, nil, false
	}
	return live[prefixLen:], r.value(), true
}

// lastKnown returns the last row in [lo, hi) at the view's moment, or none, if the gaps tell.
func (v *view) lastKnown(lo, hi []byte) (live []byte, r row, known bool) {
	epoch := v.x.gaps.now()
	live, known = v.x.gaps.before(hi)
	if !known || epoch%2 != 0 {
		return nil, nil, false
	}
	if bytes.Compare(live, lo) >= 0 {
		r, _, known = v.newest(live[prefixLen:])
	}
	return live, r, known && v.exact() && v.x.gaps.now() == epoch
}

// last moves to the last row before hi, and remembers how far there is no other. The iterator was made after epoch was taken, and
// goes on to end.
func (c cursor) last(hi, end []byte, epoch uint64) (live []byte, r row) {
	if c.SeekGE(hi) {
		end = bytes.Clone(c.Key())
	}
	if !c.SeekLT(hi) {
		return nil, nil
	}
	live, r = bytes.Clone(c.Key()), bytes.Clone(c.Value())
	c.x.gaps.learn(epoch, live, end)
	return live, r
}
