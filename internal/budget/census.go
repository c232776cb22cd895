package budget

import (
	"cmp"
	"context"
	"slices"

	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/objects"
	"dfs/namespace"
)

const (
	// MetadataWeight is how many bytes of disk a byte of metadata takes: it is in the log and in
	// the index, and nodes reserve up to twice the size of the index for compacting it.
	MetadataWeight = 4
	// rowOverhead is what a version costs in bytes besides its key and value: timestamps, a
	// tombstone, and the versions of counters that came with it.
	rowOverhead = 64
	// resolution is the number of steps in which the versions of one inode can be discarded.
	resolution = 64
)

// Usage is an amount of history, in bytes of one replica before compression.
type Usage struct {
	Thinnable int64
	Snapshots int64 // no longer current, but visible in a snapshot
	Fragments int64 // no longer current, but in the same blocks as current data; not part of Total
}

// Total returns all bytes of history.
func (u Usage) Total() int64 { return u.Thinnable + u.Snapshots }

func (u Usage) plus(v Usage) Usage {
	return Usage{u.Thinnable + v.Thinnable, u.Snapshots + v.Snapshots, u.Fragments + v.Fragments}
}

// A Census is a measurement of retained history.
type Census struct {
	Usage
	Producers map[namespace.Producer]Usage

	x      *index.Index
	names  index.Reader // the newest state
	filter *Filter
	cutoff hlc.Timestamp
	inodes map[ids.Ino]*inodeHistory
}

// inodeHistory is the measured history of one inode.
type inodeHistory struct {
	Usage
	ino      ids.Ino
	quota    ids.Quota
	uid      uint32
	owned    bool // quota and uid are known
	linked   bool // the inode currently has a link
	producer namespace.Producer
	parent   ids.Ino       // a directory that the inode was removed from
	changed  hlc.Timestamp // when a version of the inode was last superseded
	steps    []step        // history that can be discarded, up to the cutoff

	dir       bool          // the removed entry was a directory
	recurring bool          // the inode had a frequently reused name
	unlinked  hlc.Timestamp // when the inode last lost a link
}

// A step is an amount of history that a horizon at until or later discards.
type step struct {
	until hlc.Timestamp
	bytes int64
}

// Store describes where a node keeps file data.
type Store interface {
	// DataShards returns the number of data shards, which are numbered from 1.
	DataShards() int
	DataShard(ids.Ino) ids.Subgroup
	// DataLen returns the bytes of data in a log record, or 0 if it cannot be read.
	DataLen(lsn uint64) int64
}

// TakeCensus measures the history in an index. Versions that were current after cutoff are counted,
// but not offered for thinning. It reads every row of history, and may run while operations are
// applied. It fails if ctx ends or the index fails.
func TakeCensus(ctx context.Context, x *index.Index, store Store, cutoff hlc.Timestamp) (*Census, error) {
	c := &Census{
		Producers: map[namespace.Producer]Usage{}, inodes: map[ids.Ino]*inodeHistory{},
		x: x, names: x.At(ids.Namespace, hlc.Latest), cutoff: cutoff,
		filter: NewFilter(x.At(ids.Namespace, x.Newest(ids.Namespace))),
	}
	// The namespace comes last, so that it has the names of the deleted files found in the shards.
	for sub := range store.DataShards() {
		c.scanShard(ctx, ids.Subgroup(sub+1))
	}
	c.scanNamespace(ctx)
	c.countFragments(store)
	for _, n := range c.inodes {
		if now, err := namespace.Stat(c.names, n.ino); err == nil {
			n.quota, n.uid, n.linked = now.Quota, now.UID, now.Nlink > 0
		}
		if n.Total() > 0 {
			n.producer = namespace.ProducerOf(c.names, n.quota, n.uid)
			c.Producers[n.producer] = c.Producers[n.producer].plus(n.Usage)
			c.Usage = c.plus(n.Usage)
		}
	}
	return c, cmp.Or(ctx.Err(), x.Err())
}

func (c *Census) inode(ino ids.Ino) *inodeHistory {
	n := c.inodes[ino]
	if n == nil {
		n = &inodeHistory{ino: ino}
		c.inodes[ino] = n
	}
	return n
}

func (c *Census) scanNamespace(ctx context.Context) {
	var entry string            // key of the directory entry being scanned
	var holders []*inodeHistory // the inodes that entry has referred to
	c.scan(ctx, ids.Namespace, namespace.Owner, func(n *inodeHistory, v index.Version) {
		c.count(n, v)
		if namespace.IsDirentKey(v.Key) {
			ino, t, err := namespace.DecodeDirent(v.Value)
			if err != nil {
				return
			}
			child := c.inode(ino)
			child.parent, child.dir, child.unlinked = n.ino, t == namespace.Directory, max(child.unlinked, v.Until)
			if entry != string(v.Key) {
				entry, holders = string(v.Key), holders[:0]
			}
			holders = append(holders, child)
			if len(holders) >= recurringName {
				for _, h := range holders[len(holders)-recurringName:] {
					h.recurring = true
				}
			}
		} else if namespace.IsInodeKey(v.Key) && !n.owned {
			last, err := namespace.DecodeInode(v.Value)
			n.quota, n.uid, n.owned = last.Quota, last.UID, err == nil
		}
	}, func(*inodeHistory) {})
}

// scanShard counts file data by log record. Overwriting part of an extent supersedes all of it, so
// adding up the lengths of old extents would count the same bytes many times.
func (c *Census) scanShard(ctx context.Context, sub ids.Subgroup) {
	type record struct {
		all, snapshots coverage
		until          hlc.Timestamp
	}
	records := map[uint64]record{}
	c.scan(ctx, sub, objects.Owner, func(n *inodeHistory, v index.Version) {
		retained, inSnapshot := c.count(n, v)
		if !retained || !objects.IsExtentKey(v.Key) {
			return
		}
		e, _ := objects.DecodeExtent(v.Key, v.Value) // a corrupt extent counts as empty
		r := records[e.LSN]
		r.all.add(e.Off, e.Len)
		if inSnapshot {
			r.snapshots.add(e.Off, e.Len)
		} else {
			r.until = max(r.until, v.Until)
		}
		records[e.LSN] = r
	}, func(n *inodeHistory) {
		if len(records) == 0 {
			return
		}
		objects.Map(c.x.At(sub, c.x.Newest(sub)), n.ino, 0, objects.MaxSize, func(p objects.Piece) bool {
			if r, ok := records[p.LSN]; ok && !p.Hole {
				r.all.exclude(p.Off, p.Len)
				r.snapshots.exclude(p.Off, p.Len)
				records[p.LSN] = r
			}
			return true
		})
		for _, r := range records {
			n.Snapshots += r.snapshots.bytes()
			c.addThinnable(n, step{r.until, r.all.bytes() - r.snapshots.bytes()})
		}
		records = map[uint64]record{}
	})
}

// scan calls visit for each superseded version in a subgroup that belongs to an inode, and finish
// after each run of versions of the same inode.
func (c *Census) scan(ctx context.Context, sub ids.Subgroup, owner func([]byte) ids.Ino,
	visit func(*inodeHistory, index.Version), finish func(*inodeHistory)) {
	var n *inodeHistory
	flush := func() {
		if n != nil {
			finish(n)
			n.steps = coarsen(n.steps, n.Thinnable/resolution)
		}
	}
	c.x.Superseded(sub, nil, nil, func(v index.Version) bool {
		if ino := owner(v.Key); ino != 0 {
			if n == nil || n.ino != ino {
				flush()
				n = c.inode(ino)
			}
			visit(n, v)
		}
		return ctx.Err() == nil
	})
	flush()
}

// count charges the index row of a version, unless it only awaits garbage collection.
func (c *Census) count(n *inodeHistory, v index.Version) (retained, inSnapshot bool) {
	n.changed = max(n.changed, v.Until)
	bytes := int64(MetadataWeight*(len(v.Key)+len(v.Value)) + rowOverhead)
	switch {
	case c.filter.snapshots.Any(v.Since, v.Until):
		n.Snapshots += bytes
		return true, true
	case c.filter.Keeps(n.ino, v.Since, v.Until, c.filter.retained.Any(v.Since, v.Until)):
		c.addThinnable(n, step{v.Until, bytes})
		return true, false
	}
	return false, false
}

func (c *Census) addThinnable(n *inodeHistory, s step) {
	if s.bytes <= 0 {
		return
	}
	n.Thinnable += s.bytes
	s.until = c.filter.retained.First(s.until)
	if s.until <= c.cutoff { // a horizon must be a retained timestamp
		n.steps = append(n.steps, s)
	}
}

func sortSteps(steps []step) {
	slices.SortFunc(steps, func(a, b step) int { return cmp.Compare(a.until, b.until) })
}

// coarsen sorts steps by time, and merges neighbours that have at most size bytes together.
func coarsen(steps []step, size int64) (merged []step) {
	sortSteps(steps)
	for _, s := range steps {
		if last := len(merged) - 1; last >= 0 && merged[last].bytes+s.bytes <= size {
			merged[last] = step{s.until, merged[last].bytes + s.bytes}
		} else {
			merged = append(merged, s)
		}
	}
	return merged
}

// coverage computes an upper bound on the size of a union of ranges within one log record.
type coverage struct{ from, to, sum, excluded int64 }

func (c *coverage) add(off, length int64) {
	if c.sum == 0 {
		c.from = off
	}
	c.from, c.to, c.sum = min(c.from, off), max(c.to, off+length), c.sum+length
}

// exclude removes a range. It is called after all calls of add.
func (c *coverage) exclude(off, length int64) {
	c.excluded += max(0, min(c.to, off+length)-max(c.from, off))
}

func (c *coverage) bytes() int64 { return max(0, min(c.sum, c.to-c.from-c.excluded)) }
