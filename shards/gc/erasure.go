package gc

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"dfs/shards/internal/logmeta"
	"dfs/shards/statemachine"
	"dfs/versionlog"
)

// An Erasure removes from the log every byte that was dead when it began, however little space that
// frees. It proceeds as the last phase of the garbage collections whose Run.Erasure is set to it, and
// usually takes two: one seals the active segment, and the next compacts it.
type Erasure struct {
	Done bool // no further run is needed

	label []byte
	end   versionlog.LSN  // the log up to here must be erased
	from  versionlog.LSN  // the records before this are done
	clean map[uint64]bool // segments that are done
}

// NewErasure returns an erasure that covers what is in the local log; see also
// shards.Node.BeginErasure. Once it is done, LastErasure returns label.
func (c *Collector) NewErasure(label []byte) *Erasure {
	return &Erasure{label: label, end: c.cfg.Log.End(), clean: map[uint64]bool{}}
}

// LastErasure returns the label of the last erasure that was completed, or nil. The label is stored
// in the index, so it follows the log in a state transfer. A crash may bring back an earlier one.
func (c *Collector) LastErasure() []byte {
	label, _ := c.cfg.Index.Meta(logmeta.KeyErased)
	return label
}

// erasePhase is the progress of an Erasure within one run.
type erasePhase struct {
	next       uint64 // segment
	incomplete bool   // some segment still has dead data
	ended      bool
}

// nextErasure implements Next in the last phase.
func (g *Run) nextErasure() (more bool, err error) {
	e := g.Erasure
	p := &g.erasing
	if e == nil || p.ended {
		return false, nil
	}
	segment := p.next
	p.next++
	switch from, to := g.cfg.Log.SegmentBounds(segment); {
	case from >= e.end:
		g.endErasure()
	case to > e.from && !e.clean[segment]:
		var clean bool
		clean, err = g.erase(segment)
		p.incomplete = p.incomplete || !clean
		e.clean[segment] = clean && e.from == 0 && g.exact.complete()
	}
	return err == nil, err
}

// erase removes the dead data of a segment, and reports whether none is left.
func (g *Run) erase(segment uint64) (clean bool, err error) {
	if err := g.pace(1 << 20); err != nil {
		return false, err
	}
	options := g.compactOptions(false)
	dead, _ := g.cfg.Log.HasDeadData(segment, options) // compact reports what is unreadable
	switch {
	case dead && segment < g.greedy.eligible:
		if err := g.compact(segment, true); err != nil {
			return false, err
		}
		dead, _ = g.cfg.Log.HasDeadData(segment, options)
	case dead:
		g.seal(segment)
	}
	return !dead, nil
}

// endErasure records what this run has achieved.
func (g *Run) endErasure() {
	e := g.Erasure
	g.erasing.ended = true
	switch {
	case g.erasing.incomplete:
		g.Unfinished = true
	case g.exact.to < e.end:
		e.from = g.exact.to
		g.Unfinished = true
	default:
		e.Done = true
		g.onLoop(func() error {
			tx := g.cfg.Index.Begin()
			tx.SetMeta(logmeta.KeyErased, e.label)
			return logmeta.Commit(tx)
		})
	}
}

// maxExactRefs bounds the memory of exactRefs to 32 MiB.
const maxExactRefs = 1 << 21

// exactRefs has the bytes that the index refers to in the records of [from, to). Unlike marks it does
// not err. When it is full it lowers to, and leaves the rest of the log to further runs.
type exactRefs struct {
	from, to versionlog.LSN
	limit    int
	refs     []exactRef
}

type exactRef struct {
	lsn      versionlog.LSN
	from, to uint32
}

func newExactRefs(from versionlog.LSN, limit int) *exactRefs {
	return &exactRefs{from: from, to: math.MaxInt64, limit: limit}
}

func (x *exactRefs) complete() bool { return x.to == math.MaxInt64 }

func (x *exactRefs) add(ref statemachine.DataRef) {
	lsn := versionlog.LSN(ref.LSN)
	if lsn < x.from || lsn >= x.to {
		return
	}
	x.refs = append(x.refs, exactRef{lsn, uint32(ref.Off), uint32(ref.Off + ref.Len)})
	if len(x.refs) < x.limit {
		return
	}
	x.merge()
	if len(x.refs) > x.limit/2 {
		x.to = max(x.refs[x.limit/2].lsn, x.refs[0].lsn+1)
		x.refs = x.refs[:x.search(x.to)]
	}
}

// merge sorts the references, and joins those that touch.
func (x *exactRefs) merge() {
	slices.SortFunc(x.refs, func(a, b exactRef) int {
		return cmp.Or(cmp.Compare(a.lsn, b.lsn), cmp.Compare(a.from, b.from))
	})
	merged := x.refs[:0]
	for _, r := range x.refs {
		if last := len(merged) - 1; last >= 0 && merged[last].lsn == r.lsn && r.from <= merged[last].to {
			merged[last].to = max(merged[last].to, r.to)
		} else {
			merged = append(merged, r)
		}
	}
	x.refs = merged
}

func (x *exactRefs) search(lsn versionlog.LSN) int {
	return sort.Search(len(x.refs), func(i int) bool { return x.refs[i].lsn >= lsn })
}

// ranges returns the live parts of a record, and whether they are known. It requires merge.
func (x *exactRefs) ranges(lsn versionlog.LSN) (live []versionlog.Range, known bool) {
	for _, r := range x.refs[x.search(lsn):x.search(lsn+1)] {
		live = append(live, versionlog.Range{From: int(r.from), To: int(r.to)})
	}
	return live, lsn >= x.from && lsn < x.to
}

// refine makes options exact for the records before end.
func (x *exactRefs) refine(options *versionlog.CompactOptions, end versionlog.LSN) {
	marked := options.Live
	options.LiveRanges = func(lsn versionlog.LSN) ([]versionlog.Range, bool) {
		live, known := x.ranges(lsn)
		return live, known && lsn < end
	}
	options.Live = func(lsn versionlog.LSN) bool {
		live, known := options.LiveRanges(lsn)
		return marked(lsn) && (!known || len(live) > 0)
	}
}
