package index

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// ChangedKeys calls fn for the keys in [from, to) that were set or deleted in (after, until], in
// ascending order, until fn returns false. It finds every key whose values at the two timestamps
// differ if both are retained. It takes time in proportion to the keys that the range ever had, but
// decodes no value. key is valid only during the call.
func (x *Index) ChangedKeys(sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func(key []byte) bool) {
	v := reader{x: x, sub: x.subgroup(sub), at: until}
	lo, hi := liveRange(sub, from, to)
	live := x.iter(lo, hi) // first, as in merge
	defer live.close()
	history := v.newHistoryIter(from, to)
	defer history.it.close()
	history.first()
	live.SeekGE(lo)
	for live.Valid() || history.ok {
		order := history.compare(live)
		if order <= 0 && row(live.Value()).since() <= until {
			if row(live.Value()).since() > after && !fn(live.Key()[prefixLen:]) {
				return
			}
		} else if order >= 0 {
			history.value() // moves to the row at until, which may be a tombstone
			if history.it.Valid() && history.inGroup() && rowTime(history.it.Key()) > after && !fn(history.key) {
				return
			}
		}
		if order <= 0 {
			live.Next()
		}
		if order >= 0 {
			history.next()
		}
	}
}
