package shipper

import (
	"slices"

	"dfs/shards/statemachine"
)

// maxShipped is how many writes each table of shipped holds, in about 10 MiB.
const maxShipped = 1 << 16

// shipped remembers the data that a run has uploaded, so that the rows which share it do not upload it again. If
// it forgets some, that costs space in the backup and nothing else.
type shipped struct {
	// Most data is shared only by the versions and pieces of one extent, which follow each other closely. Data
	// that a copy shares may come up again in any file, so it has a table that other data does not fill.
	recent, copied map[statemachine.WriteID][]byteRange
}

type byteRange struct{ off, end int32 }

// add reports whether the run has yet to upload some data, and assumes that it will.
func (s *shipped) add(id statemachine.DataID) (isNew bool) {
	table := &s.recent
	ranges, isCopied := s.copied[id.Write]
	if !isCopied {
		ranges = s.recent[id.Write]
	}
	if isCopied || id.Copied {
		table = &s.copied
	}
	wanted := byteRange{int32(id.Off), int32(id.Off + id.Len)}
	isNew = !slices.ContainsFunc(ranges, func(r byteRange) bool { return r.off <= wanted.off && wanted.end <= r.end })
	if isNew {
		ranges = append(ranges, wanted)
	}
	if *table == nil || len(*table) >= maxShipped {
		*table = map[statemachine.WriteID][]byteRange{}
	}
	(*table)[id.Write] = ranges
	return isNew
}

// remove undoes an add, for data that could not be read.
func (s *shipped) remove(id statemachine.DataID) {
	delete(s.recent, id.Write)
	delete(s.copied, id.Write)
}
