package changes

import (
	"slices"
	"sync"

	"dfs/internal/fs/command"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// inodeFilter tells which inodes have a new record, in the namespace or in their data shard, in
// the interval (after, until]. The files of a tree have nearby numbers, and scanning a row costs a
// small fraction of looking it up, so it scans whole blocks of inode numbers and keeps the result.
type inodeFilter struct {
	c            *command.Call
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

func newInodeFilter(c *command.Call, after, until hlc.Timestamp) *inodeFilter {
	return &inodeFilter{c: c, after: after, until: until, scanned: map[inodeBlock]bool{}, changed: map[ids.Ino]bool{}}
}

// load prepares has for entries that exist at until.
func (s *inodeFilter) load(entries []command.Entry) error {
	var blocks []inodeBlock
	add := func(sub ids.Subgroup, ino, size ids.Ino) {
		if s.c.Root != ids.RootIno { // the mount may read no inode outside of its root
			size = 1
		}
		first := ino - ino%size
		if b := (inodeBlock{sub, first, first + size}); !s.scanned[b] {
			s.scanned[b] = size > 1
			blocks = append(blocks, b)
		}
	}
	for _, e := range entries {
		add(ids.Namespace, e.Ino, namespaceBlock)
		if e.Type == namespace.Regular {
			add(s.c.Store.DataShard(e.Ino), e.Ino, shardBlock)
		}
	}
	found := make([][]ids.Ino, len(blocks))
	err := state.InParallel(s.c.Store.Scheduler(), len(blocks), func(i int) (err error) {
		found[i], err = s.scan(s.c.Ctx, blocks[i])
		return err
	})
	for _, inos := range found {
		for _, ino := range inos {
			s.changed[ino] = true
		}
	}
	for _, e := range entries {
		if _, lossy := s.lossy.Load(s.c.Store.DataShard(e.Ino)); lossy && e.Type == namespace.Regular {
			s.changed[e.Ino] = true
		}
	}
	return err
}

func (s *inodeFilter) scan(ctx index.Scope, b inodeBlock) (inos []ids.Ino, _ error) {
	if _, err := s.c.Reads.AsOf(ctx, b.sub, s.until); err != nil {
		return nil, err
	}
	keyOf := contents.AttrKey
	owner := contents.Owner
	if b.sub == ids.Namespace {
		keyOf = namespace.InodeKey
		owner = namespace.Owner
	} else if s.touchesLoss(b.sub) {
		s.lossy.Store(b.sub, true)
	}
	s.c.Store.ChangedKeys(ctx, b.sub, keyOf(b.first), keyOf(b.end), s.after, s.until, func(key []byte) bool {
		inos = append(inos, owner(key))
		return true
	})
	return inos, ctx.Err()
}

// touchesLoss reports whether a data shard has lost files during the interval, or cannot vouch for a part of it.
func (s *inodeFilter) touchesLoss(sub ids.Subgroup) bool {
	gaps, revived := contents.Gaps(s.c.Store.Applied(s.c.Ctx, sub))
	return s.after < revived ||
		slices.ContainsFunc(gaps, func(g hlc.Gap) bool { return g.After < s.until && s.after < g.Before })
}

// has reports whether a loaded inode has changed.
func (s *inodeFilter) has(ino ids.Ino) bool { return s.changed[ino] }
