package index

import (
	"bytes"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Backdated returns a Writer for copying history from another index: its changes have timestamp
// since, while the subgroup advances to at as with Writer. The versions of each key must be written
// in ascending order. The subgroup must not be read until a Writer has advanced it past all of them.
func (t *Tx) Backdated(sub ids.Subgroup, at, since hlc.Timestamp) Writer {
	st := t.x.subgroup(sub)
	t.touch(st, at)
	t.touched(sub).rewritten = true
	return &writer{t: t, committed: reader{x: t.x, sub: st, at: hlc.Latest}, at: since}
}

// Clear deletes the keys of a subgroup and their history. It deletes at most limit rows of each
// table, and reports whether more may remain.
func (t *Tx) Clear(sub ids.Subgroup, at hlc.Timestamp, limit int) (more bool) {
	w := t.Writer(sub, at)
	count := 0
	t.touched(sub).rewritten = true
	w.Scan(nil, nil, func(key, _ []byte) bool {
		w.DeleteUnversioned(key)
		count++
		return count < limit
	})
	more = count == limit
	count = 0

	lo, hi := historyRange(sub, nil, nil)
	t.out = slices.DeleteFunc(t.out, func(c Change) bool { return !c.Delete && bytes.HasPrefix(c.Key, lo) })
	t.x.each(lo, hi, func(row, _ []byte) bool {
		t.out = append(t.out, Change{Key: bytes.Clone(row), Delete: true})
		count++
		return count < limit
	})
	more = more || count == limit
	count = 0

	t.x.each(prefix(nil, tableGeneration, sub), tableEnd(tableGeneration, sub), func(row, _ []byte) bool {
		t.dropped = append(t.dropped, bytes.Clone(row))
		count++
		return count < limit
	})
	return more || count == limit
}

// Keys returns, in ascending order, up to limit keys from from on that exist or have history.
func (x *Index) Keys(sub ids.Subgroup, from []byte, limit int) (keys [][]byte) {
	count := 0
	collect := func(key []byte) bool {
		keys = append(keys, bytes.Clone(key))
		count++
		return count < limit
	}
	// Live keys come first: one that is deleted meanwhile is then found in the history.
	x.At(sub, hlc.Latest).Scan(from, nil, func(key, _ []byte) bool { return collect(key) })
	count = 0
	x.HistoryKeys(sub, from, nil, collect)
	slices.SortFunc(keys, bytes.Compare)
	keys = slices.CompactFunc(keys, bytes.Equal)
	return keys[:min(len(keys), limit)]
}
