package budget

import (
	"cmp"
	"math/bits"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A source is the unit that gets a fair share of an owner's budget: an existing inode, or a class
// of the inodes that were deleted below it. The classes keep a stream of temporary files from
// pushing out unrelated ones, and files from pushing out the directories that lead to them.
type source struct {
	ino       ids.Ino // 0 for deleted inodes whose directory is unknown
	deleted   bool
	dirs      bool // deleted directories
	recurring bool // deleted files that had a frequently reused name
	magnitude int  // size class of a deleted file's history, in powers of four
}

// recurringName is the number of superseded entries from which a name counts as frequently reused.
const recurringName = 4

func (c *Census) source(n *inodeHistory) source {
	if n.linked {
		return source{ino: n.ino}
	}
	s := source{deleted: true, dirs: n.dir}
	if !n.dir {
		s.recurring = n.recurring
		s.magnitude = bits.Len64(uint64(n.Thinnable)) / 2
	}
	const maxDepth = 256 // former parents can form a cycle
	for depth := 0; n != nil && depth < maxDepth; depth, n = depth+1, c.inodes[n.parent] {
		if n.linked {
			s.ino = n.ino
			break
		}
	}
	return s
}

// trimOldest returns the trims that discard excess bytes of a source's history, as far as the
// cutoff allows. It empties one inode after the other, least recently changed first. Trimming by
// time alone would take the attributes of every file that rm -r has deleted before it frees any
// data.
func (c *Census) trimOldest(inodes []*inodeHistory, excess int64) (trims []inodeTrim) {
	slices.SortFunc(inodes, func(a, b *inodeHistory) int {
		return cmp.Or(cmp.Compare(a.changed, b.changed), cmp.Compare(a.ino, b.ino))
	})
	for _, n := range inodes {
		var upTo hlc.Timestamp
		var bytes int64
		for _, s := range n.steps {
			// Once a deleted inode has lost its name, its remaining versions are unreachable.
			if bytes >= excess && s.until > upTo && (bytes == 0 || n.linked || upTo < n.unlinked) {
				break
			}
			upTo = s.until
			bytes += s.bytes
		}
		if bytes == 0 {
			continue
		}
		h := retain.Erased
		if n.changed > upTo || !c.deletedByCutoff(n.ino) {
			h = namespace.NextHorizon(c.x, n.ino, upTo)
		}
		trims = append(trims, inodeTrim{retain.InodeHorizon{Ino: n.ino, Horizon: h}, bytes})
		excess -= bytes
	}
	return trims
}
