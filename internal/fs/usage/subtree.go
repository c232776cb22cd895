package usage

import (
	"context"
	"maps"
	"slices"
	"sync"

	"dfs/internal/fs/contents"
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

	split   sync.Once
	byShard map[ids.Subgroup][]ids.Ino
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
	names := x.At(ids.Namespace, hlc.Latest)
	found := map[ids.Ino]bool{}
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
	return &Subtree{Inodes: slices.Sorted(maps.Keys(found)), Shards: shards}
}

func (t *Subtree) has(ino ids.Ino) bool {
	if t == nil {
		return true
	}
	_, found := slices.BinarySearch(t.Inodes, ino)
	return found
}

// in returns the inodes of t that may have rows in a table of a subgroup, ascending. key is a key of the table.
func (t *Subtree) in(sub ids.Subgroup, key []byte) []ids.Ino {
	if sub == ids.Namespace || contents.IsChunkKey(key) {
		return t.Inodes
	}
	t.split.Do(func() {
		t.byShard = map[ids.Subgroup][]ids.Ino{}
		for _, ino := range t.Inodes {
			shard := ids.ShardOf(ino, t.Shards)
			t.byShard[shard] = append(t.byShard[shard], ino)
		}
	})
	return t.byShard[sub]
}

// skipScan reads the rows of t's inodes in one table, and seeks past those of other inodes. scan must read
// the rows of the inodes in [first, end) in order, and stop at the first whose inode is not wanted. skipScan
// then calls it again, from the next inode of t. key returns the first key of an inode in the table.
func (t *Subtree) skipScan(
	sub ids.Subgroup, key func(ids.Ino) []byte, scan func(first, end ids.Ino, wanted func(ids.Ino) bool),
) {
	if t == nil {
		scan(0, ^ids.Ino(0), t.has)
		return
	}
	for rest, stopped := t.in(sub, key(0)), true; stopped && len(rest) > 0; {
		stopped = false
		scan(rest[0], rest[len(rest)-1]+1, func(ino ids.Ino) bool {
			next, found := slices.BinarySearch(rest, ino)
			rest = rest[next:]
			stopped = !found
			return found
		})
	}
}

// superseded calls fn for the replaced and deleted rows of t's inodes in one table, until ctx ends. key
// is as for skipScan.
func (t *Subtree) superseded(
	ctx context.Context, x *index.Index, sub ids.Subgroup, key func(ids.Ino) []byte, fn func(index.Version),
) {
	owner := contents.Owner
	if sub == ids.Namespace {
		owner = namespace.Owner
	}
	t.skipScan(sub, key, func(first, end ids.Ino, wanted func(ids.Ino) bool) {
		x.Superseded(sub, key(first), key(end), func(v index.Version) bool {
			if ctx.Err() != nil || !wanted(owner(v.Key)) {
				return false
			}
			fn(v)
			return true
		})
	})
}
