package shards

import (
	"cmp"
	"slices"

	"dfs/internal/errs"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// squeeze is the last phase of a Sweep, for a disk that is low. It packs the segments whose share of
// dead data exceeds half the disk's share of room, deadest first (greedy cleaning: Rosenblum and
// Ousterhout, The Design and Implementation of a Log-Structured File System, 1992). The dead data
// that remains is thus less than half the room, and vanishes with it, while a disk with room to spare
// is not rewritten for little gain.
type squeeze struct {
	packable  uint64 // how many segments, from the first, the sweep may pack
	unweighed []uint64
	victims   []victim
	chosen    bool // victims is final, and sorted
	done      bool
}

type victim struct {
	number uint64
	dead   float64 // share of its size
}

// maxVictims bounds the work of one sweep, so that it does not delay the next one, which may find
// new deletions that are cheaper to reclaim.
const maxVictims = 64

// squeezeNext is Next in the last phase.
func (s *Sweep) squeezeNext() (more bool, err error) {
	q, disk := &s.squeeze, s.n.cfg.Disk()
	switch {
	case q.done || !disk.Low():
		return false, nil
	case len(q.unweighed) > 0:
		number := q.unweighed[0]
		q.unweighed = q.unweighed[1:]
		if w := s.weigh(number); worthSqueezing(w, disk) {
			q.victims = append(q.victims, victim{number, float64(w.Dead) / float64(w.Size)})
		}
		err = s.pace(1 << 20)
	case !q.chosen:
		slices.SortStableFunc(q.victims, func(a, b victim) int { return cmp.Compare(b.dead, a.dead) })
		if q.chosen = true; len(q.victims) > maxVictims {
			q.victims, s.Unfinished = q.victims[:maxVictims], true
		}
	case len(q.victims) > 0:
		err = s.pack(q.victims[0].number, true)
		q.victims = q.victims[1:]
	default:
		q.done = true
		s.sealActive(disk)
	}
	return err == nil, err
}

func worthSqueezing(w versionlog.Weight, disk Disk) bool {
	return w.Dead >= record.BlockSize && float64(w.Dead)/float64(w.Size) > float64(disk.Room)/float64(disk.Total)/2
}

// weigh returns the weight of a segment, or zeros if it cannot be read; pack reports that.
func (s *Sweep) weigh(number uint64) versionlog.Weight {
	settled := s.n.settled[number]
	if settled != nil && settled.weight != nil {
		return *settled.weight
	}
	w, err := s.n.cfg.Log.Weigh(number, s.packing(settled != nil && settled.sparse))
	if err != nil {
		return versionlog.Weight{}
	}
	if settled != nil {
		settled.weight = &w
	}
	return w
}

// sealActive ends the active segment if its dead data would add noticeably to the room. The next
// sweep packs it.
func (s *Sweep) sealActive(disk Disk) {
	active := s.n.cfg.Log.Active()
	if active > s.squeeze.packable { // earlier segments were not durable everywhere yet
		s.Unfinished = true
		return
	}
	if w := s.weigh(active); w.Dead > max(disk.Room/8, w.Size/256) {
		s.Unfinished, s.forgetting = true, make(chan struct{})
		s.n.post(event{kind: sealAsked, segment: active, done: s.forgetting})
	}
}

// onSealAsked seals a segment for a sweep: only the steps write to the end of the log.
func (n *Node) onSealAsked(number uint64, done chan struct{}) {
	if err := n.cfg.Log.Seal(number); err != nil && errs.KindOf(err) != errs.NoSpace {
		n.fail(errs.Wrap(errs.KindOf(err), err, "sealing a segment of the log"))
		return
	}
	close(done)
}
