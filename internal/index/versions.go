package index

import (
	"bytes"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Version is a value that a key had during [Since, Until). Where a sweep has removed the versions
// that followed, Until is the start of the next remaining one.
type Version struct {
	Key, Value   []byte
	Since, Until hlc.Timestamp
}

// Superseded calls fn for the replaced and deleted values of the keys in [from, to), in key order
// and newest first within a key, until fn returns false. Key and Value are valid only during the
// call. The newest version of a key that changes during the scan may be skipped or end too late.
func (x *Index) Superseded(sub ids.Subgroup, from, to []byte, fn func(Version) bool) {
	var v Version
	var group []byte
	lo, hi := historyRange(sub, from, to)
	x.each(lo, hi, func(k, value []byte) bool {
		r := row(value)
		v.Until = v.Since
		v.Since = rowTime(k)
		if group == nil || !bytes.HasPrefix(k, group) {
			group = append(group[:0], k[:len(k)-sinceLen]...)
			v.Key = appendUnescaped(v.Key[:0], group[prefixLen:len(group)-2])
			if !r.deleted() {
				v.Until = x.liveSince(sub, v.Key)
			}
		}
		if r.deleted() || v.Until <= v.Since || v.Until == hlc.Latest {
			return true
		}
		v.Value = r.value()
		return fn(v)
	})
}

// Since returns when key got the value that it had at the given time. ok is false if it had none.
func (x *Index) Since(sub ids.Subgroup, key []byte, at hlc.Timestamp) (since hlc.Timestamp, ok bool) {
	since = x.liveSince(sub, key)
	if since <= at && since != hlc.Latest {
		return since, true
	}
	lo, hi := historyOf(sub, key, at)
	x.each(lo, hi, func(k, value []byte) bool {
		since = rowTime(k)
		ok = !row(value).deleted()
		return false
	})
	return since, ok
}

// liveSince returns when key got its current value, or hlc.Latest if it has none. It bypasses the
// cache, so that background scans do not evict the working set.
func (x *Index) liveSince(sub ids.Subgroup, key []byte) hlc.Timestamp {
	r, ok, err := x.kv.Get(appendLive(nil, sub, key))
	if err != nil {
		x.fail(err)
	}
	if !ok || err != nil {
		return hlc.Latest
	}
	return row(r).since()
}

// Oldest calls fn for the versions of a key in (after, upTo], the oldest first, until fn returns false. It is
// History for a key that may have too many versions to reverse them in memory. All changes up to upTo must have
// been committed. value is valid only during the call.
func (x *Index) Oldest(
	sub ids.Subgroup, key []byte, after, upTo hlc.Timestamp,
	fn func(since hlc.Timestamp, value []byte, deleted bool) bool,
) {
	// The live row comes first. If it moves to history meanwhile, it is then seen in one place only.
	live, isLive, err := x.kv.Get(appendLive(nil, sub, key))
	if err != nil {
		x.fail(err)
		return
	}
	isLive = isLive && row(live).since() <= upTo
	if isLive {
		upTo = row(live).since() - 1
		if upTo < after {
			return
		}
	}
	if after < upTo {
		lo := appendHistory(nil, sub, key, upTo)
		hi := appendHistory(nil, sub, key, after)
		it := x.iter(lo, hi)
		defer it.close()
		for ok := it.SeekLT(hi); ok; ok = it.Prev() {
			var value []byte
			r := row(it.Value())
			if !r.deleted() {
				value = r.value()
			}
			if !fn(rowTime(it.Key()), value, r.deleted()) {
				return
			}
		}
	}
	if isLive {
		fn(row(live).since(), row(live).value(), false)
	}
}
