package objects

import (
	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/index"
)

// References calls fn for the log data of every current or historical extent in a subgroup, until
// fn returns an error. It visits every record that stays referenced throughout the call. A
// concurrent Clone cannot hide a record, because the source extent is visited either as a current
// or as a historical version. It fails with errs.Corrupt or fn's error.
func References(x *index.Index, sub ids.Subgroup, fn func(DataRef) error) (err error) {
	from, to := tableRange(tableExtent)
	x.Values(sub, from, to, func(value []byte) bool {
		var e Extent
		if !e.decodeValue(value) {
			err = errs.New(errs.Corrupt, "malformed extent %x in subgroup %d", value, sub)
		} else {
			err = fn(DataRef{LSN: e.LSN, Off: int(e.Off), Len: int(e.Len)})
		}
		return err == nil
	})
	return err
}
