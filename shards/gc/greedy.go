package gc

import (
	"cmp"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/shards/capacity"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// greedyPhase is the fourth phase of a Run, for a disk that is low. It compacts the segments whose
// share of dead data exceeds half the disk's share of free space, deadest first (greedy cleaning:
// Rosenblum and Ousterhout, The Design and Implementation of a Log-Structured File System, 1992).
// The remaining dead data is thus less than half of the free space and shrinks with it, while a
// disk with space to spare is not rewritten for little gain.
type greedyPhase struct {
	eligible  uint64 // the run may compact the segments below this number
	unweighed []uint64
	victims   []victim
	chosen    bool // victims is final and sorted
	done      bool
}

type victim struct {
	segment uint64
	dead    float64 // fraction of the segment's size
}

// maxVictims bounds the work of one run, so that it does not delay the next, which may find new
// deletions that are cheaper to reclaim.
const maxVictims = 64

// nextGreedy implements Next in the fourth phase.
func (g *Run) nextGreedy() (more bool, err error) {
	p := &g.greedy
	disk := g.cfg.Disk()
	switch {
	case p.done || !disk.Low() && !g.Thorough:
		return false, nil
	case len(p.unweighed) > 0:
		segment := p.unweighed[0]
		p.unweighed = p.unweighed[1:]
		if w := g.weigh(segment); g.worthCompacting(w, disk) {
			p.victims = append(p.victims, victim{segment, float64(w.Dead) / float64(w.Size)})
		}
		err = g.pace(1 << 20)
	case !p.chosen:
		p.chosen = true
		slices.SortStableFunc(p.victims, func(a, b victim) int { return cmp.Compare(b.dead, a.dead) })
		if len(p.victims) > maxVictims {
			p.victims = p.victims[:maxVictims]
			g.Unfinished = true
		}
	case len(p.victims) > 0:
		err = g.compact(p.victims[0].segment, true)
		p.victims = p.victims[1:]
	default:
		p.done = true
		g.sealActive(disk)
	}
	return err == nil, err
}

// A thorough run frees any dead data that exceeds thoroughBytes and 1/thoroughShare of a segment.
const thoroughBytes, thoroughShare = 256 << 10, 32

func (g *Run) worthCompacting(w versionlog.CompactionEstimate, disk capacity.Disk) bool {
	dead := float64(w.Dead) / float64(w.Size)
	free := float64(disk.Available) / float64(disk.Total)
	return disk.Low() && w.Dead >= record.BlockSize && dead > free/2 || g.thoroughFor(w)
}

func (g *Run) thoroughFor(w versionlog.CompactionEstimate) bool {
	return g.Thorough && w.Dead > max(thoroughBytes, w.Size/thoroughShare)
}

// weigh measures a segment's dead data. It returns zeros on a read error, which compact reports.
func (g *Run) weigh(segment uint64) versionlog.CompactionEstimate {
	known := g.compacted[segment]
	if known != nil && known.weight != nil {
		return *known.weight
	}
	w, err := g.cfg.Log.EstimateCompaction(segment, g.compactOptions(known != nil && known.input.sparse))
	if err != nil {
		return versionlog.CompactionEstimate{}
	}
	if known != nil {
		known.weight = &w
	}
	return w
}

// sealActive seals the active segment if its dead data would add noticeably to the free space. The
// next run compacts it.
func (g *Run) sealActive(disk capacity.Disk) {
	active := g.cfg.Log.Active()
	if active > g.greedy.eligible { // earlier segments were not yet durable everywhere
		g.Unfinished = true
		return
	}
	if w := g.weigh(active); disk.Low() && w.Dead > max(disk.Available/8, w.Size/256) || g.thoroughFor(w) {
		g.Unfinished = true
		g.seal(active)
	}
}

// seal ends a segment if it is still the active one.
func (g *Run) seal(segment uint64) {
	g.onLoop(func() error { return g.sealOnLoop(segment) })
}

func (c *Collector) sealOnLoop(segment uint64) error {
	if err := c.cfg.Log.Seal(segment); err != nil && errs.KindOf(err) != errs.NoSpace {
		return errs.Wrap(errs.KindOf(err), err, "sealing a segment of the log")
	}
	return nil
}
