package retain

import (
	"iter"
	"slices"
	"sort"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// coverage tells which snapshots retain a row, for callers that scan the index. It holds all scopes in
// memory, arranged by inode number, so that the snapshots of other trees add little to the cost of a row.
type coverage struct {
	// Each list is in the order of the timestamps.
	whole  []cover             // the snapshots that retain every row
	blocks map[uint64][]cover  // by ScopeBlock.Number
	steps  map[ids.Ino][]cover // by ScopeStep.Dir
}

// A cover is the timestamp of a snapshot, and one record of its scope.
type cover struct {
	at     hlc.Timestamp
	record []byte
}

// newCoverage loads the scopes of holds. A snapshot retains everything while it waits for its
// scope, or if the scope cannot be read. With a partial scope, garbage collection would delete
// files of the snapshot.
func newCoverage(r index.Reader, holds []Hold) *coverage {
	c := &coverage{blocks: map[uint64][]cover{}, steps: map[ids.Ino][]cover{}}
	for _, h := range holds {
		if h.Removed {
			continue
		}
		if h.Dir == ids.RootIno || h.NeedsScope(r) || c.addScope(r, h.At) != nil {
			c.whole = append(c.whole, cover{at: h.At})
		}
	}
	return c
}

func (c *coverage) addScope(r index.Reader, at hlc.Timestamp) error {
	scanScope(r, at, func(row scopeRow, value []byte) bool {
		switch row.part {
		case partTree:
			c.blocks[row.number] = append(c.blocks[row.number], cover{at, slices.Clone(value)})
		case partPath:
			dir := ids.Ino(row.number)
			c.steps[dir] = append(c.steps[dir], cover{at, slices.Clone(value)})
		}
		return true
	})
	return r.Err()
}

// times yields the timestamps in [since, until) at which a snapshot retains the row with a key, in no
// particular order. ino is the inode that the row belongs to, or 0.
func (c *coverage) times(ino ids.Ino, key []byte, since, until hlc.Timestamp) iter.Seq[hlc.Timestamp] {
	return func(yield func(hlc.Timestamp) bool) {
		for _, s := range coversIn(c.whole, since, until) {
			if !yield(s.at) {
				return
			}
		}
		for _, s := range coversIn(c.blocks[uint64(ino/blockInodes)], since, until) {
			if isMember(s.record, ino) && !yield(s.at) {
				return
			}
		}
		for _, s := range coversIn(c.steps[ino], since, until) {
			if leadsToTree(s.record, key) && !yield(s.at) {
				return
			}
		}
	}
}

// coversIn returns the part of a sorted list whose timestamps are in [since, until).
func coversIn(all []cover, since, until hlc.Timestamp) []cover {
	rest := all[sort.Search(len(all), func(i int) bool { return all[i].at >= since }):]
	return rest[:sort.Search(len(rest), func(i int) bool { return rest[i].at >= until })]
}
