package stripe

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/ids"
)

// A Geometry has the sizes, in bytes, by which a Writer decides where data goes. Readers need not know them.
type Geometry struct {
	// Head is the part of each file that stays in the home shard. Most files are no longer, and so
	// depend on only one group.
	Head int64
	// Large is the size of a write, or of a run of consecutive buffered writes, from which a chunk pays.
	// A program that syncs each small write would wait for two syncs in turn, and gain nothing.
	Large int64
	// Unit is the length of the ranges of a file that go to the groups in turn. It is small, so that
	// the kernel's read-ahead reaches several groups.
	Unit int64
	// The size of a file's chunks follows the rate of its writes, from MinChunk to MaxChunk. Unused space
	// costs nothing, but counts against a client's quota for a while.
	MinChunk, MaxChunk int64
}

var (
	// DefaultGeometry is the Geometry of a mount.
	DefaultGeometry = Geometry{Head: 8 << 20, Large: 128 << 10, Unit: 1 << 20, MinChunk: 8 << 20, MaxChunk: 64 << 20}
	// TinyGeometry is for tests. It gives even small files many chunks, with local extents in between.
	TinyGeometry = Geometry{Head: 1 << 10, Large: 2 << 10, Unit: 8 << 10, MinChunk: 16 << 10, MaxChunk: 128 << 10}
)

// maxWidth is the number of groups that one file uses at a time. The loss of a group damages every
// file that has a chunk there, so a file should use no more groups than make it faster.
const maxWidth = 8

// A stream is what a Writer knows about the recent writes to a file. It is guarded by Writer.mu.
type stream struct {
	ino    ids.Ino
	quota  ids.Quota
	used   time.Duration // when the last write came
	end    int64         // of the last write
	run    int64         // bytes of the consecutive buffered writes up to end
	chunks map[ids.Group]*chunk

	refusedUntil time.Duration // see refusalPause
}

// streams has the streams of the files that have been written recently.
type streams struct {
	byFile map[ids.Ino]*stream
	swept  time.Duration
}

// get returns the stream of a file, which it creates if necessary.
func (s *streams) get(ino ids.Ino, now time.Duration) *stream {
	if s.byFile == nil {
		s.byFile = map[ids.Ino]*stream{}
		s.swept = now
	}
	if now-s.swept > chunkUse {
		s.swept = now
		maps.DeleteFunc(s.byFile, func(_ ids.Ino, old *stream) bool { return now-old.used > chunkUse })
	}
	if s.byFile[ino] == nil {
		s.byFile[ino] = &stream{ino: ino, chunks: map[ids.Group]*chunk{}, refusedUntil: now}
	}
	s.byFile[ino].used = now
	return s.byFile[ino]
}

// EndRuns tells the Writer that a program is syncing a file in one of some shards. The small writes
// before and after the sync are no run; see Geometry.Large. EndRuns does not block.
func (w *Writer) EndRuns(subs []ids.Subgroup) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ino, s := range w.streams.byFile {
		if slices.Contains(subs, ids.ShardOf(ino, w.router.DataShards())) {
			s.run = 0
		}
	}
}

// plan returns the stream of a write if the write's data should go to a chunk, and otherwise nil.
func (w *Writer) plan(write Write, home ids.Subgroup) *stream {
	geometry := &w.cfg.Geometry
	full := !w.router.HasDiskSpace(home)
	if w.router.Format() < dataformat.Striping || write.Off < geometry.Head && !full {
		return nil
	}
	if outage, _ := w.router.Outage(home); outage > 0 { // the home shard could open no chunk
		return nil
	}
	roomy := w.cfg.Roomy()
	homeIsRoomy := slices.ContainsFunc(roomy, func(subs []ids.Subgroup) bool { return slices.Contains(subs, home) })
	if len(roomy) == 0 || len(roomy) == 1 && homeIsRoomy {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.streams.get(write.Ino, w.cfg.Scheduler.Now())
	if write.Off != s.end || !write.Buffered {
		s.run = 0
	}
	s.run += int64(write.Len)
	s.end = write.Off + int64(write.Len)
	s.quota = write.Quota
	// Small writes leave the home shard too once its group is short of space. A large file could
	// otherwise fill that group, in which no file could be created any more if it has the namespace.
	if s.run < geometry.Large && homeIsRoomy && !full {
		return nil
	}
	if s.used < s.refusedUntil || !w.anyAccepts(roomy) {
		return nil
	}
	return s
}

// HasRoom reports whether some group can take the data of a write whose home shard is full. It does not block.
func (w *Writer) HasRoom() bool {
	return w.router.Format() >= dataformat.Striping && w.anyAccepts(w.cfg.Roomy())
}

// anyAccepts is accepts for any of some groups, each of which is given by its shards.
func (w *Writer) anyAccepts(groups [][]ids.Subgroup) bool {
	return slices.ContainsFunc(groups, func(subs []ids.Subgroup) bool { return w.accepts(subs[0]) })
}

// accepts reports whether the group of a shard is likely to store data at once.
func (w *Writer) accepts(sub ids.Subgroup) bool {
	throttled, _ := w.router.Throttled(sub)
	return CheckUp(w.router, sub) == nil && !throttled && w.router.HasDiskSpace(sub)
}

// A target is a group, and the shard in it that is to store the next chunk.
type target struct {
	group  ids.Group
	shard  ids.Subgroup
	rank   uint64
	weight int // the number of the group's shards
}

// chooseTarget returns where the data of a write should go. ok is false if no group accepts it.
//
// A file ranks the groups by a hash, as in rendezvous hashing (Thaler and Ravishankar, Using Name-Based
// Mappings to Increase Hit Rates, 1998). So all mounts choose the same groups for a file, and a group
// that fills up is replaced by the next one without a change to the others.
func (w *Writer) chooseTarget(p *Piece) (_ target, ok bool) {
	ino := uint64(p.stream.ino)
	unit := uint64(p.off / w.cfg.Geometry.Unit)
	var targets []target
	for _, subs := range w.cfg.Roomy() {
		// A shard is moved and restored as a whole, so the chunks should not make one shard huge.
		shard := subs[ids.Scatter(ino<<32+unit)%uint64(len(subs))]
		if group, _ := w.router.Locate(shard); group != p.avoided && w.accepts(shard) {
			targets = append(targets, target{group, shard, ids.Scatter(ino<<16 | uint64(group)), len(subs)})
		}
	}
	if len(targets) == 0 {
		return target{}, false
	}
	slices.SortFunc(targets, func(a, b target) int { return cmp.Compare(a.rank, b.rank) })
	return targetOfTurn(targets[:min(len(targets), maxWidth)], unit), true
}

// targetOfTurn returns the target that has the given turn in a weighted round robin. The turns of each
// target are spread evenly, so that a read-ahead of a few units reaches several groups.
//
// The planner gives a group shards in proportion to its share of the disks. If five groups share the
// four disks of each node, their weights differ. With equal turns, the disk that has two groups would get
// twice the bytes of the others, and would limit the rate of the whole file.
func targetOfTurn(targets []target, turn uint64) target {
	total := 0
	for _, t := range targets {
		total += t.weight
	}
	var credits [maxWidth]int
	chosen := 0
	for range turn%uint64(total) + 1 {
		for i, t := range targets {
			credits[i] += t.weight
		}
		chosen = slices.Index(credits[:], slices.Max(credits[:]))
		credits[chosen] -= total
	}
	return targets[chosen]
}
