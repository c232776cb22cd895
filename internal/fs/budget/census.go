package budget

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

const (
	// MetadataWeight is how many bytes of disk a byte of metadata takes: it is in the log and in
	// the index, and nodes reserve up to twice the size of the index for compacting it.
	MetadataWeight = 4
	// rowOverhead is what a version costs in bytes besides its key and value: timestamps, a
	// tombstone, and the versions of counters that came with it.
	rowOverhead = 64
	// ExtentCost is about the bytes of history that a replaced extent takes, besides its data.
	ExtentCost = MetadataWeight*32 + rowOverhead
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
	Producers map[retain.Producer]Usage

	scanner
	names   index.Reader    // the newest state
	counted []*inodeHistory // the inodes that have history
}

// scanner measures the history in one index.
type scanner struct {
	x         *index.Index
	lifetimes *contents.Lifetimes
	rules     index.Reader // a fixed state of the namespace
	filter    *retain.Filter
	retained  retention.Retained
	cutoff    hlc.Timestamp
	inodes    map[ids.Ino]*inodeHistory
}

// inodeHistory is the measured history of one inode.
type inodeHistory struct {
	Usage
	ino      ids.Ino
	inShard  int64                  // the part of Total that is in the data shards
	inChunks map[ids.Subgroup]int64 // the part of inShard that is in chunks, by their shards
	quota    ids.Quota
	uid      uint32
	owned    bool // quota and uid are known
	linked   bool // the inode currently has a link
	producer retain.Producer
	parent   ids.Ino       // a directory that the inode was removed from
	lastDir  ids.Ino       // the directory that its last version names; known like quota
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

// Store describes where a replica keeps file data.
type Store interface {
	DataShard(ids.Ino) ids.Subgroup
	// DataLen returns the bytes of data in a log record, or 0 if it cannot be read.
	DataLen(lsn uint64) int64
}

// NewCensus begins to measure history. x is the index of the group that holds the namespace.
// Versions that were current after cutoff are counted, but not offered for thinning. The caller
// must Add the parts of all data shards and then call Finish. A census reads every row of history,
// and may run while operations are applied.
func NewCensus(x *index.Index, cutoff hlc.Timestamp) *Census {
	return &Census{
		Producers: map[retain.Producer]Usage{}, names: x.At(ids.Namespace, hlc.Latest),
		scanner: newScanner(x, x.At(ids.Namespace, x.Newest(ids.Namespace)), cutoff),
	}
}

func newScanner(x *index.Index, names index.Reader, cutoff hlc.Timestamp) scanner {
	_, retained := retain.Retained(names)
	return scanner{
		x: x, rules: names, filter: retain.RulesOf(names).ChargedFilter(), retained: retained,
		lifetimes: contents.NewLifetimes(x), cutoff: cutoff, inodes: map[ids.Ino]*inodeHistory{},
	}
}

// Finish measures the namespace and charges all history to its producers. The namespace comes last,
// so that it has the names of the deleted files found in the shards. Finish fails if ctx ends or
// the index fails.
func (c *Census) Finish(ctx context.Context) error {
	c.scanNamespace(ctx)
	around := map[ids.Ino]ids.Quota{}
	for _, n := range c.inodes {
		if now, err := namespace.Stat(c.names, n.ino); err == nil {
			n.quota = now.Quota
			n.uid = now.UID
			n.linked = now.Nlink > 0
		}
		if n.Total() == 0 {
			continue
		}
		n.producer = namespace.ProducerOf(c.names, n.quota, n.uid)
		if !n.linked && n.quota != 0 && n.producer.Quota == 0 {
			n.producer = namespace.ProducerOf(c.names, c.quotaAround(n, around), n.uid)
		}
		c.charge(n)
	}
	return cmp.Or(ctx.Err(), c.x.Err())
}

// quotaAround returns the quota of the nearest ancestor of a deleted inode that still exists, or 0. known has the
// results for directories.
//
// The record of a quota goes with its directory, but the history of its files stays. That history must count for
// the quotas around, or a user could exceed their budgets by creating and deleting inner ones.
func (c *Census) quotaAround(n *inodeHistory, known map[ids.Ino]ids.Quota) ids.Quota {
	dir := cmp.Or(n.lastDir, n.parent)
	if quota, ok := known[dir]; ok {
		return quota
	}
	known[dir] = 0 // former parents can form a cycle
	if now, err := namespace.Stat(c.names, dir); err == nil && now.Nlink > 0 {
		known[dir] = now.Quota
	} else if deleted := c.inodes[dir]; deleted != nil {
		known[dir] = c.quotaAround(deleted, known)
	}
	return known[dir]
}

func (c *Census) charge(n *inodeHistory) {
	c.Producers[n.producer] = c.Producers[n.producer].plus(n.Usage)
	c.Usage = c.plus(n.Usage)
	c.counted = append(c.counted, n)
}

// ByGroup divides a finished census among the groups. The history in chunks counts for the groups of
// the chunks. The other history of an inode counts in full for the group that stores most of it. owners
// is indexed by subgroup.
func (c *Census) ByGroup(owners []ids.Group) map[ids.Group]*Census {
	parts := map[ids.Group]*Census{}
	charge := func(g ids.Group, n *inodeHistory) {
		if parts[g] == nil {
			parts[g] = &Census{Producers: map[retain.Producer]Usage{}, scanner: c.scanner, names: c.names}
		}
		parts[g].charge(n)
	}
	for _, n := range c.counted {
		g := owners[ids.Namespace]
		if 2*n.inShard >= n.Total() {
			g = owners[ids.ShardOf(n.ino, len(owners)-1)]
		}
		if len(n.inChunks) == 0 {
			charge(g, n)
			continue
		}
		shares := map[ids.Group]int64{g: n.Total()}
		for sub, bytes := range n.inChunks {
			shares[g] -= bytes
			shares[owners[sub]] += bytes
		}
		for g, bytes := range shares {
			charge(g, n.scaled(float64(bytes)/float64(n.Total())))
		}
	}
	return parts
}

// scaled returns a fraction of the history of an inode. Striping spreads each version evenly, so every
// step has that fraction.
func (n *inodeHistory) scaled(fraction float64) *inodeHistory {
	part := *n
	part.Thinnable = int64(float64(n.Thinnable) * fraction)
	part.Snapshots = int64(float64(n.Snapshots) * fraction)
	part.steps = make([]step, len(n.steps))
	for i, s := range n.steps {
		part.steps[i] = step{s.until, int64(float64(s.bytes) * fraction)}
	}
	return &part
}

// addChunks records that some bytes of an inode's history are in the chunks of a shard.
func (n *inodeHistory) addChunks(sub ids.Subgroup, bytes int64) {
	if n.inChunks == nil {
		n.inChunks = map[ids.Subgroup]int64{}
	}
	n.inChunks[sub] += bytes
}

func (c *scanner) inode(ino ids.Ino) *inodeHistory {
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
	c.scan(ctx, ids.Namespace, nil, PayerOf, func(n *inodeHistory, v index.Version) {
		c.count(n, RowOf(c.lifetimes, ids.Namespace, v), v)
		if namespace.IsDirentKey(v.Key) {
			ino, t, err := namespace.DecodeDirent(v.Value)
			if err != nil {
				return
			}
			child := c.inode(ino)
			child.parent = n.ino
			child.dir = t == namespace.Directory
			child.unlinked = max(child.unlinked, v.Until)
			if entry != string(v.Key) {
				entry = string(v.Key)
				holders = holders[:0]
			}
			holders = append(holders, child)
			if len(holders) >= recurringName {
				for _, h := range holders[len(holders)-recurringName:] {
					h.recurring = true
				}
			}
		} else if namespace.IsInodeKey(v.Key) && !n.owned {
			last, err := namespace.DecodeInode(v.Value)
			n.quota = last.Quota
			n.uid = last.UID
			n.owned = err == nil
			n.lastDir = cmp.Or(last.Parent, last.Home)
		}
	}, func(*inodeHistory) bool { return true })
}

// scanShard counts file data by log record. Overwriting part of an extent supersedes all of it, so
// adding up the lengths of old extents would count the same bytes many times. It starts at key
// from, and returns the key at which to continue once it has spent room, or nil at the end.
func (c *scanner) scanShard(ctx context.Context, sub ids.Subgroup, from []byte, room *int) (next []byte) {
	type record struct {
		all, snapshots coverage
		until          hlc.Timestamp
	}
	records := map[uint64]record{}
	before := int64(-1) // the inode's Total before the present run of versions, if the run has chunks
	return c.scan(ctx, sub, from, contents.Owner, func(n *inodeHistory, v index.Version) {
		if before < 0 && contents.IsChunkKey(v.Key) {
			before = n.Total()
		}
		row := RowOf(c.lifetimes, sub, v)
		retained, inSnapshot := c.count(n, row, v)
		if !retained || !contents.IsExtentKey(v.Key) {
			return
		}
		e, _ := contents.DecodeExtent(v.Key, v.Value) // a corrupt extent counts as empty
		if e.IsRemote() {
			return
		}
		r := records[e.LSN]
		r.all.add(e.Off, e.Len)
		if inSnapshot {
			r.snapshots.add(e.Off, e.Len)
		} else {
			r.until = max(r.until, row.Until)
		}
		records[e.LSN] = r
	}, func(n *inodeHistory) bool {
		*room -= 1 + min(len(n.steps)+len(records), 2*resolution)
		if len(records) > 0 {
			eachCurrent(c.x.At(sub, c.x.Newest(sub)), n.ino, func(e contents.Extent) {
				if r, ok := records[e.LSN]; ok {
					r.all.exclude(e.Off, e.Len)
					r.snapshots.exclude(e.Off, e.Len)
					records[e.LSN] = r
				}
			})
		}
		for _, r := range records {
			n.Snapshots += r.snapshots.bytes()
			c.addThinnable(n, step{r.until, r.all.bytes() - r.snapshots.bytes()})
		}
		if len(records) > 0 {
			records = map[uint64]record{}
		}
		if before >= 0 {
			n.addChunks(sub, n.Total()-before)
			before = -1
		}
		return *room > 0
	})
}

// eachCurrent calls fn for the extents by which a file or its chunks now refer to the log of a shard.
func eachCurrent(r index.Reader, ino ids.Ino, fn func(contents.Extent)) {
	visit := func(e contents.Extent, current bool) bool {
		if current && !e.IsRemote() {
			fn(e)
		}
		return true
	}
	contents.ChunkExtents(r, ino, ino+1, visit)
	contents.Extents(r, ino, ino+1, visit)
}

// scan calls visit for each superseded version in a subgroup that belongs to an inode, starting at
// key from, and finish after each run of versions of the same inode. If finish returns false, scan
// returns the first key of the next run.
func (c *scanner) scan(ctx context.Context, sub ids.Subgroup, from []byte, owner func([]byte) ids.Ino,
	visit func(*inodeHistory, index.Version), finish func(*inodeHistory) bool) (next []byte) {
	var n *inodeHistory
	flush := func() (more bool) {
		if n == nil {
			return true
		}
		more = finish(n)
		n.steps = coarsen(n.steps, n.Thinnable/resolution)
		n = nil
		return more
	}
	c.x.Superseded(sub, from, nil, func(v index.Version) bool {
		if ino := owner(v.Key); ino != 0 {
			if n == nil || n.ino != ino {
				if !flush() {
					next = bytes.Clone(v.Key)
					return false
				}
				n = c.inode(ino)
			}
			visit(n, v)
		}
		return ctx.Err() == nil
	})
	flush()
	return next
}

// PayerOf returns the inode whose history includes a row of the namespace, or 0. Links have none,
// because RowCost charges them with their entries, which a scan meets directory by directory.
func PayerOf(key []byte) ids.Ino {
	if namespace.IsLinkKey(key) {
		return 0
	}
	return namespace.Owner(key)
}

// RowCost returns the bytes of history that the index row of a version takes. For a directory entry,
// that includes its link, which has about the same size but no copy in the log.
func RowCost(v index.Version) int64 {
	weight := MetadataWeight
	if namespace.IsDirentKey(v.Key) {
		weight += MetadataWeight - 1
	}
	return int64(weight*(len(v.Key)+len(v.Value)) + rowOverhead)
}

// count charges the index row of a version, unless it only awaits garbage collection.
func (c *scanner) count(n *inodeHistory, row retain.Row, v index.Version) (retained, inSnapshot bool) {
	if row.Since < row.Until {
		n.changed = max(n.changed, row.Until)
	}
	bytes := RowCost(v)
	switch {
	case c.filter.InSnapshot(row):
		n.Snapshots += bytes
		return true, true
	case c.filter.KeepsFor(c.retained, row):
		c.addThinnable(n, step{row.Until, bytes})
		return true, false
	}
	return false, false
}

func (c *scanner) addThinnable(n *inodeHistory, s step) {
	if s.bytes <= 0 {
		return
	}
	n.Thinnable += s.bytes
	s.until = c.retained.First(s.until)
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
	c.from = min(c.from, off)
	c.to = max(c.to, off+length)
	c.sum += length
}

// exclude removes a range. It is called after all calls of add.
func (c *coverage) exclude(off, length int64) {
	c.excluded += max(0, min(c.to, off+length)-max(c.from, off))
}

func (c *coverage) bytes() int64 { return max(0, min(c.sum, c.to-c.from-c.excluded)) }
