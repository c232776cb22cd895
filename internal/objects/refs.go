package objects

import (
	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/index"
)

// References calls fn with every range of record data that an extent of the subgroup refers to, now or as
// of a moment that the index has, until fn returns an error. A record that is referred to during the whole call is met.
// A Clone under way hides none: it copies references that are there now, so whoever had it before is met, now or in the
// history. It fails with errs.Corrupt.
func References(x *index.Index, sub ids.Subgroup, fn func(DataRef) error) (err error) {
	from, to := tableRange(tableExtent)
	x.Values(sub, from, to, func(value []byte) bool {
		var e Extent
		if !e.locate(value) {
			err = errs.New(errs.Corrupt, "extent %x in subgroup %d cannot be read", value, sub)
		} else {
			err = fn(DataRef{LSN: e.LSN, Off: int(e.Off), Len: int(e.Len)})
		}
		return err == nil
	})
	return err
}
