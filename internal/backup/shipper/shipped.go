package shipper

import (
	"slices"

	"dfs/shards/statemachine"
)

// maxShipped is how many writes each table of shipped holds, in about 10 MiB.
const maxShipped = 1 << 16

// shipped remembers the data that a run has uploaded, so that several rows with the same data cause
// one upload. A full table is simply emptied. The run may then upload some data twice, which only
// costs space.
type shipped struct {
	// Most data is shared only by the versions and pieces of one extent, which the run meets close
	// together. The data of a reflink copy may come up again in any file, much later. Such data is
	// in copied, so that ordinary writes do not push it out.
	recent, copied map[statemachine.WriteID][]byteRange
}

type byteRange struct{ off, end int32 }

// add reports whether the run has yet to upload some data, and records the data as uploaded.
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
