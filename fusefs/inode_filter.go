package fusefs

import (
	"context"
	"slices"
	"sync"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// inodeFilter tells which inodes have a new record, in the namespace or in their data shard, in
// the interval (after, until]. The files of a tree have nearby numbers, and scanning a row costs a
// small fraction of looking it up, so it scans whole blocks of inode numbers and keeps the result.
type inodeFilter struct {
	f            *filesystem
	after, until hlc.Timestamp
	scanned      map[inodeBlock]bool
	changed      map[ids.Ino]bool
	// lossy has the scanned data shards with a loss that touches the interval. A loss writes no record
	// for each file, so all files of those shards count as changed.
	lossy sync.Map
}

// inodeBlock is the range [first, end) of inode numbers in one subgroup.
type inodeBlock struct {
	sub        ids.Subgroup
	first, end ids.Ino
}

// The number of inodes in a block. A data shard holds only a small share of them.
const namespaceBlock, shardBlock = 1 << 12, 1 << 17

func (f *filesystem) newInodeFilter(after, until hlc.Timestamp) *inodeFilter {
	return &inodeFilter{f: f, after: after, until: until, scanned: map[inodeBlock]bool{}, changed: map[ids.Ino]bool{}}
}

// load prepares has for entries that exist at until.
func (s *inodeFilter) load(ctx *vfs.Caller, entries []pathEntry) error {
	var blocks []inodeBlock
	add := func(sub ids.Subgroup, ino, size ids.Ino) {
		if s.f.nodes.root != ids.RootIno { // the mount may read no inode outside of its root
			size = 1
		}
		first := ino - ino%size
		if b := (inodeBlock{sub, first, first + size}); !s.scanned[b] {
			s.scanned[b], blocks = size > 1, append(blocks, b)
		}
	}
	for _, e := range entries {
		add(ids.Namespace, e.ino, namespaceBlock)
		if e.typ == namespace.Regular {
			add(s.f.store.DataShard(e.ino), e.ino, shardBlock)
		}
	}
	found := make([][]ids.Ino, len(blocks))
	err := vfs.InParallel(len(blocks), func(i int) (err error) {
		found[i], err = s.scan(ctx.Mount, blocks[i])
		return err
	})
	for _, inos := range found {
		for _, ino := range inos {
			s.changed[ino] = true
		}
	}
	for _, e := range entries {
		if _, lossy := s.lossy.Load(s.f.store.DataShard(e.ino)); lossy && e.typ == namespace.Regular {
			s.changed[e.ino] = true
		}
	}
	return err
}

func (s *inodeFilter) scan(ctx context.Context, b inodeBlock) (inos []ids.Ino, _ error) {
	if _, err := s.f.reads.AsOf(ctx, b.sub, s.until); err != nil {
		return nil, err
	}
	keyOf, owner := contents.AttrKey, contents.Owner
	if b.sub == ids.Namespace {
		keyOf, owner = namespace.InodeKey, namespace.Owner
	} else if s.touchesLoss(b.sub) {
		s.lossy.Store(b.sub, true)
	}
	s.f.store.ChangedKeys(b.sub, keyOf(b.first), keyOf(b.end), s.after, s.until, func(key []byte) bool {
		inos = append(inos, owner(key))
		return true
	})
	return inos, ctx.Err()
}

// touchesLoss reports whether a data shard has lost files during the interval, or cannot vouch for a part of it.
func (s *inodeFilter) touchesLoss(sub ids.Subgroup) bool {
	gaps, revived := contents.Gaps(s.f.store.Applied(sub))
	return s.after < revived ||
		slices.ContainsFunc(gaps, func(g hlc.Gap) bool { return g.After < s.until && s.after < g.Before })
}

// has reports whether a loaded inode has changed.
func (s *inodeFilter) has(ino ids.Ino) bool { return s.changed[ino] }
