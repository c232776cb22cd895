package gc

import (
	"dfs/internal/leaf/errs"
	"dfs/shards/internal/logmeta"
	"dfs/versionlog"
)

// sampleShare is the part of a segment that must have become cold before the segment is sampled, or
// sampled again: an eighth. That also limits how many more files a quiet log has than a busy one.
const sampleShare = 8

// A Compression is one pass over the log that compresses the cold segments. The caller drives it
// with Next, off the event loop. It may pause a Compression for a Run, but must not drive both at
// once.
//
// A segment is cold if it was written before the previous pass began, and has had no small read
// since then (versionlog.Log.TakeSmallReads). The first pass after a start therefore finds nothing.
//
// The log of a quiet cluster may take months to fill its active segment. So a pass seals that
// segment if enough of it is cold and compresses well.
//
// A compressed segment shows in its header that it is done. For a segment that does not compress
// well, the index records how much of it the sample has covered. So neither is read again after a
// restart.
type Compression struct {
	*Collector
	coldEnd   versionlog.LSN  // the log was written up to here when the previous pass began
	inUse     map[uint64]bool // segments with small reads
	next      uint64          // the segment to consider
	hasSealed bool            // the pass has asked the event loop to seal that segment
}

// BeginCompression begins a pass, which replaces the previous one. The time between the calls
// determines how old cold data is.
func (c *Collector) BeginCompression() *Compression {
	p := &Compression{Collector: c, coldEnd: c.endAtCompression, inUse: c.cfg.Log.TakeSmallReads()}
	c.endAtCompression = c.cfg.Log.End()
	return p
}

// Next samples at most one segment, and compresses it if that pays. It returns false if it has
// nothing to do for now. A later call may find more, because a segment must first be durable on all
// members.
//
// pace is as for Begin. Next returns the error of pace, and one that has stopped the log. It leaves
// a segment to the next pass if the disk lacks the space, or if the segment must be repaired first.
func (p *Compression) Next(pace func(bytes int) error) (worked bool, err error) {
	log := p.cfg.Log
	cold, found := p.findCold()
	if !found {
		return false, nil
	}
	segment := p.next
	isActive := segment == log.Active()
	if isActive && p.hasSealed { // the event loop has not come to it
		return false, nil
	}
	if !isActive {
		ready, err := p.isCompactable(segment)
		if !ready {
			return false, err
		}
	}
	pays, err := log.CompressionPays(segment)
	switch {
	case err != nil:
	case !pays:
		p.post(func() error {
			tx := p.cfg.Index.Begin()
			logmeta.SetSampled(tx, segment, cold)
			return logmeta.Commit(tx)
		})
	case !isActive:
		err = log.Compress(segment, pace)
		delete(p.compacted, segment) // what a Run has estimated no longer holds
	case !p.cfg.Disk().Low(): // on a disk that is low, deletions may need the rest of the segment
		p.hasSealed = true
		p.post(func() error { return p.sealOnLoop(segment) })
		return true, nil
	}
	p.next++
	if errs.KindOf(err) == errs.NoSpace {
		return true, nil
	}
	return true, p.repairOrReturn(err)
}

// findCold advances p.next to a segment that should be sampled, and returns how many of its bytes
// are cold.
func (p *Compression) findCold() (cold int64, found bool) {
	for ; ; p.next++ {
		from, to := p.cfg.Log.SegmentBounds(p.next)
		// A segment that has ended since the previous pass began has newer data, unless this pass
		// has sealed it.
		if from >= p.coldEnd || to > p.coldEnd && p.next != p.cfg.Log.Active() && !p.hasSealed {
			return 0, false
		}
		if p.cfg.Log.Compacted(p.next) || p.inUse[p.next] {
			continue
		}
		cold = int64(min(to, p.coldEnd) - from)
		if cold-logmeta.Sampled(p.cfg.Index, p.next) >= int64(to-from)/sampleShare {
			return cold, true
		}
	}
}

// isCompactable reports whether all members have persisted a segment that has ended (G11).
func (p *Compression) isCompactable(segment uint64) (bool, error) {
	compactable := func() bool { return segment < uint64(len(p.cfg.Log.Compactable(p.DurableEverywhere().Version))) }
	if compactable() {
		return true, nil
	}
	_, err := p.cfg.Log.Sync() // nothing else syncs a seal on a quiet cluster
	return err == nil && compactable(), err
}

// post runs fn on the event loop, and does not wait for it. An error stops the replica.
func (c *Collector) post(fn func() error) {
	c.loop.Post(func() {
		if err := fn(); err != nil {
			c.loop.Fail(err)
		}
	})
}
