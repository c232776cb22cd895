package retention

import (
	"cmp"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Pin protects some or all inodes at an expired timestamp from garbage collection, while
// applications still read them.
type Pin struct {
	At   hlc.Timestamp
	All  bool      // every inode is pinned
	Inos []ids.Ino // the pinned inodes in ascending order, unless All is set
}

// Covers reports whether the pin protects the records of an inode. Records that belong to no inode
// have ino 0.
func (p Pin) Covers(ino ids.Ino) bool {
	_, found := slices.BinarySearch(p.Inos, ino)
	return p.All || found
}

// Pins is a set of pins, ascending by At.
type Pins []Pin

// Any reports whether a pin protects a record of ino that was valid during [since, until).
func (ps Pins) Any(ino ids.Ino, since, until hlc.Timestamp) bool {
	i, _ := slices.BinarySearchFunc(ps, since, func(p Pin, t hlc.Timestamp) int { return cmp.Compare(p.At, t) })
	for ; i < len(ps) && ps[i].At < until; i++ {
		if ps[i].Covers(ino) {
			return true
		}
	}
	return false
}
