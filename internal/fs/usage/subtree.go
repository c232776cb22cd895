package usage

import (
	"context"
	"maps"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A Subtree limits a Survey and its Graph to the inodes that one query is about, so that their cost does
// not depend on the rest of the filesystem. A nil Subtree has all inodes.
type Subtree struct {
	Inodes []ids.Ino // ascending
	Shards int       // the number of data shards in the filesystem
}

// maxSubtree keeps a Survey within the size of a request. A larger tree is measured by a scan of
// everything, which is several times cheaper for each row.
const maxSubtree = 100_000

// FindSubtree returns the inodes that may count for q: those that are below q.Dir or q.Name, and those
// that were deleted there. For TopicSnapshots it adds those that have moved away. x is an index that holds
// the namespace. The result is incomplete if ctx ends.
func FindSubtree(ctx context.Context, x *index.Index, q Query, shards int) *Subtree {
	if q.Dir == ids.RootIno && len(q.Name) == 0 {
		return nil
	}
	names, found := x.At(ids.Namespace, hlc.Latest), map[ids.Ino]bool{}
	var dirs []ids.Ino
	add := func(e namespace.Entry, t namespace.Type) {
		if found[e.Ino] || len(found) > maxSubtree {
			return
		}
		if e.Until != hlc.Latest && q.Topic != TopicSnapshots {
			if inode, _ := namespace.Stat(names, e.Ino); inode.Nlink > 0 { // it counts where it is now
				return
			}
		}
		found[e.Ino] = true
		if t == namespace.Directory {
			dirs = append(dirs, e.Ino)
		}
	}
	if len(q.Name) == 0 {
		found[q.Dir] = true
	}
	namespace.Entries(x, q.Dir, string(q.Name), add)
	for ; len(dirs) > 0 && len(found) <= maxSubtree && ctx.Err() == nil; dirs = dirs[1:] {
		namespace.Entries(x, dirs[0], "", add)
	}
	if len(found) > maxSubtree {
		return nil
	}
	return &Subtree{slices.Sorted(maps.Keys(found)), shards}
}

func (t *Subtree) has(ino ids.Ino) bool {
	if t == nil {
		return true
	}
	_, found := slices.BinarySearch(t.Inodes, ino)
	return found
}

// An inoRange is the inode numbers in [first, end).
type inoRange struct{ first, end ids.Ino }

// ranges returns ranges in which a subgroup has the inodes of t and no others. Files that were created
// together have adjacent numbers, and then take one seek.
func (t *Subtree) ranges(sub ids.Subgroup) (all []inoRange) {
	if t == nil {
		return []inoRange{{0, ^ids.Ino(0)}}
	}
	for rest := t.Inodes; len(rest) > 0; {
		n, stored := 0, sub == ids.Namespace
		for ; n < len(rest) && rest[n] == rest[0]+ids.Ino(n); n++ {
			stored = stored || ids.ShardOf(rest[n], t.Shards) == sub
		}
		if stored {
			all = append(all, inoRange{rest[0], rest[n-1] + 1})
		}
		rest = rest[n:]
	}
	return all
}

// superseded calls fn for the replaced and deleted rows of t's inodes in one table, until ctx ends. key
// returns the first key of an inode there.
func (t *Subtree) superseded(
	ctx context.Context, x *index.Index, sub ids.Subgroup, key func(ids.Ino) []byte, fn func(index.Version),
) {
	for _, r := range t.ranges(sub) {
		x.Superseded(sub, key(r.first), key(r.end), func(v index.Version) bool {
			fn(v)
			return ctx.Err() == nil
		})
	}
}
