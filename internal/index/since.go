package index

import (
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Since returns when key got its newest value.
func (w *writer) Since(key []byte) (since hlc.Timestamp, ok bool) {
	r, _ := w.newest(key)
	if r == nil {
		return 0, false
	}
	return r.since(), true
}

// Live calls fn for the newest values of the keys in [from, to), each with the timestamp at which it
// was set, until fn returns false. It sees a single state. key and value are valid only during the
// call.
func (x *Index) Live(sub ids.Subgroup, from, to []byte, fn func(key, value []byte, since hlc.Timestamp) bool) {
	lo, hi := liveRange(sub, from, to)
	x.each(lo, hi, func(k, v []byte) bool { return fn(k[prefixLen:], row(v).value(), row(v).since()) })
}
