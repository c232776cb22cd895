package shards

import (
	"context"
	"errors"
	"slices"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/retention"
	"dfs/shards/statemachine"
	"dfs/versionlog"
)

// A Sweep gives back the space of what no kept moment sees, on this node alone; nobody else notices. It goes on beside the
// steps, part by part:
//
//  1. Rows of the history that no kept moment sees are looked for, and deleted by the steps, some at a time.
//  2. What is left in the index refers to the data that is still needed: all of it is marked.
//  3. Segments of the log in which much is not marked are packed without that. The heads of operations stay for a while, for nodes
//     that catch up (Config.CatchUp); then what is not marked goes as a whole.
//  4. If the disk is still low, segments with less dead data are packed too (squeeze.go).
//
// Only segments are packed that were complete before the marking began. Whatever is referred to since then was referred to at
// that time, or lies behind them.
//
// What is kept is looked at as of a moment that all members have persisted, and so are the segments: a view that began
// without what this node knows must not miss what is deleted here.
//
// The index may lose the end of its work in a crash; the next Sweep does it again.
type Sweep struct {
	n      *Node
	pace   func(bytes int) error
	filter statemachine.RowFilter
	cutoff hlc.Timestamp // of the latest history trim

	next       ids.Subgroup  // to be looked at in this phase
	rows       *index.Sweep  // of the one before, in phase 1
	forgetting chan struct{} // closed when the steps have done what was asked last
	marking    bool
	live       liveData
	squeeze    squeeze
	segments   []uint64 // to be packed
	copies     [][]byte // rows of the index about copies of what is gone from the last one, to be deleted

	Kept  retention.Kept // what it leaves alone
	Pins  retention.Pins // likewise
	Trims uint64         // how many namespace.Trim operations it carries out
	Rows  int64          // deleted from the index
	Freed int64          // bytes of the log on disk

	RowBytes   int64 // in the deleted rows, uncompressed
	Unfinished bool  // another sweep can free more, even if nothing else is discarded
}

// sweepRows is how many rows of the index are looked at at a time: deleting as many must not hold up a step.
const sweepRows = 256

// markPace is how many references are about as much work as a mebibyte of the log.
const markPace = 16 << 10

// NewSweep begins a sweep. There is one at a time. pace is called before so many bytes are read or written, or work that
// takes as long; it may wait, and its error ends the sweep. It returns nil while it is not known what all members have
// persisted: soon after a start.
func (n *Node) NewSweep(pace func(bytes int) error) *Sweep {
	o := n.orders[0]
	durable := n.durableEverywhere()
	if durable.ver == 0 {
		return nil
	}
	root := n.cfg.Index.At(ids.Namespace, min(durable.at, o.timeNow()))
	s := &Sweep{n: n, pace: pace, Kept: n.cfg.Machine.Retained(root), Pins: n.Pins()}
	s.Trims, s.cutoff = n.cfg.Machine.Trims(root)
	s.filter = n.cfg.Machine.Visible(root, s.Pins)
	return s
}

// OnSweep registers the source of this node's pins. Each sweep calls fn after it has read what is
// kept, so a reader that starts later has found its moment kept by a state at least as new.
func (n *Node) OnSweep(fn func() retention.Pins) { n.pins = fn }

// Trims returns how many namespace.Trim operations this node has applied.
func (n *Node) Trims() uint64 {
	count, _ := n.cfg.Machine.Trims(n.Applied(ids.Namespace))
	return count
}

// Pins returns what a sweep that began now would leave alone besides the kept moments.
func (n *Node) Pins() retention.Pins {
	if n.pins == nil {
		return nil
	}
	return n.pins()
}

// visible returns the test for whether a row of a subgroup's history can still be read.
func (s *Sweep) visible(sub ids.Subgroup) func(key []byte, since, until hlc.Timestamp) bool {
	return func(key []byte, since, until hlc.Timestamp) bool { return s.filter(sub, key, since, until) }
}

// Ready reports whether Next would not wait for the steps.
func (s *Sweep) Ready() bool {
	select {
	case <-s.forgetting:
		return true
	default:
		return s.forgetting == nil
	}
}

// Next does a part of the work. more is false when all is done.
func (s *Sweep) Next(ctx context.Context) (more bool, err error) {
	if s.forgetting != nil {
		select {
		case <-s.forgetting:
			s.forgetting = nil
		case <-ctx.Done():
			return false, errs.New(errs.Interrupted, "the sweep was given up")
		}
	}
	switch {
	case s.rows != nil:
		err = s.forget()
	case !s.marking && int(s.next) <= s.n.cfg.Shards:
		s.rows = s.n.cfg.Index.Sweep(s.next, s.visible(s.next))
		s.next++
	case !s.marking:
		s.marking, s.next = true, 1
		err = s.beginMarking()
	case int(s.next) <= s.n.cfg.Shards:
		err = s.mark()
		s.next++
	case len(s.copies) > 0:
		some := min(len(s.copies), sweepRows)
		s.remove(s.copies[:some])
		s.copies = s.copies[some:]
	case len(s.segments) > 0:
		err = s.pack(s.segments[0], false)
		s.segments = s.segments[1:]
	default:
		return s.squeezeNext()
	}
	return err == nil, err
}

// forget looks for more rows of the present subgroup and has the steps delete them.
func (s *Sweep) forget() error {
	if err := s.pace(sweepRows * (1 << 20 / markPace)); err != nil {
		return err
	}
	rows, more := s.rows.Next(sweepRows)
	if !more {
		s.RowBytes += s.rows.Bytes
		s.rows = nil
	}
	if len(rows) > 0 {
		s.remove(rows)
	}
	return s.n.cfg.Index.Err()
}

// remove has the steps delete rows of the index.
func (s *Sweep) remove(rows [][]byte) {
	s.Rows += int64(len(rows))
	s.forgetting = make(chan struct{})
	s.n.post(event{kind: rowsFound, rows: rows, done: s.forgetting})
}

// onRowsFound deletes rows of the index that nobody needs.
func (n *Node) onRowsFound(rows [][]byte, done chan struct{}) {
	tx := n.cfg.Index.Begin()
	tx.Forget(rows)
	if err := commit(tx); err != nil {
		n.fail(err)
		return
	}
	close(done)
}

// noteFetched lets a node sweep that is too full to catch up. Its log is a prefix of the source's, so
// what the source knows to be persisted by all members holds for it too (G11).
func (n *Node) noteFetched(source ids.NodeID) {
	o, theirs := n.orders[0], n.disks.reports[source].durable
	n.fetched.Store(&moment{min(theirs.ver, o.last), min(theirs.at, o.stamp)})
}

// durableEverywhere returns the last operation in the log that all members of a view have persisted.
func (n *Node) durableEverywhere() moment {
	o := n.orders[0]
	own := moment{ids.Version(o.durable.Load()), hlc.Timestamp(o.safe.Load())}
	if fetched := n.fetched.Load(); fetched != nil && fetched.ver > own.ver {
		return *fetched
	}
	return own
}

// beginMarking chooses the segments to pack.
func (s *Sweep) beginMarking() error {
	log := s.n.cfg.Log
	if s.n.fetched.Load() != nil || s.n.cfg.Disk().Low() { // fetched operations or a seal may not be durable yet
		if _, err := log.Sync(); err != nil {
			return err
		}
	}
	s.segments = log.Packable(s.n.durableEverywhere().ver)
	s.squeeze = squeeze{unweighed: s.segments, packable: uint64(len(s.segments))}
	s.live = newLiveData(log.End())
	s.truncateEarly()
	return s.checkpoint()
}

// mark marks the data that a subgroup refers to.
func (s *Sweep) mark() error {
	s.live.byBlock[s.next] = slices.Contains(Keepers(s.n.Members(), s.next, s.n.cfg.Replicas), s.n.cfg.Self.Node)
	found := 0
	err := s.n.cfg.Machine.References(s.n.cfg.Index, s.next, func(ref statemachine.DataRef) error {
		s.live.add(s.next, ref)
		if found++; found%markPace == 0 {
			return s.pace(1 << 20)
		}
		return nil
	})
	return errors.Join(err, s.n.cfg.Index.Err())
}

// packedSo is how a segment was packed.
type packedSo struct {
	marked int // places in it
	sparse bool
}

// settledSegment is a segment that sweeps need not read again until its marks change.
type settledSegment struct {
	packedSo
	weight *versionlog.Weight // nil until it is needed
}

// old reports whether nobody is expected any more who needs to know all that happened in a segment, nor anybody who asks for it:
// whose moments are all kept tells what changed. One node alone keeps it: its index can be made again of that, and of nothing else.
func (s *Sweep) old(number uint64) bool {
	n := s.n
	ended := n.cfg.Log.Ended(number)
	expired := ended < s.Kept.From && ended+hlc.Timestamp(n.cfg.CatchUp) < n.cfg.Physical()
	return len(*n.configured.Load()) > 1 && (expired || ended < n.truncation.before)
}

// base is the copy of the index that is left when records were left out of the log. It must have nothing that may be cut off the log
// again, so it is kept only when all members have persisted that much.
type base struct {
	upTo ids.Version // has what happened up to there

	// The next one, if there is one. It has what happened up to next, perhaps more, but nothing after most.
	keep       func(upTo ids.Version) error
	next, most ids.Version
}

// checkpoint copies the index if a segment is to become sparse that happened after the last copy.
func (s *Sweep) checkpoint() (err error) {
	b := &s.n.base
	if s.n.cfg.Checkpoint == nil || b.keep != nil || !slices.ContainsFunc(s.segments, func(number uint64) bool {
		return s.old(number) && !s.covered(number)
	}) {
		return nil
	}
	if _, err := s.n.cfg.Log.Sync(); err != nil {
		return err
	}
	b.next = IndexedUpTo(s.n.cfg.Index)
	b.keep, err = s.n.cfg.Checkpoint()
	b.most = IndexedUpTo(s.n.cfg.Index)
	return err
}

// keepBase keeps the next copy of the index if that may be.
func (s *Sweep) keepBase() error {
	b := &s.n.base
	if b.keep == nil || s.n.orders[0].durable.Load() < uint64(b.most) {
		return nil
	}
	keep, most, next := b.keep, b.most, b.next
	*b = base{} // if it fails, nobody knows which copy there is
	if err := keep(most); err != nil {
		return err
	}
	b.upTo = next
	return nil
}

// covered reports whether the copy of the index has all that happened in a segment.
func (s *Sweep) covered(number uint64) bool {
	return slices.Contains(s.n.cfg.Log.Packable(s.n.base.upTo), number)
}

// packing returns the rules for packing a segment.
func (s *Sweep) packing(sparse bool) versionlog.Packing {
	return versionlog.Packing{Wanted: s.live.hasRecord, WantedBlock: s.live.hasBlock, Pace: s.pace, Sparse: sparse}
}

// pack gives back what is not marked in a segment. What is damaged in it is repaired first, and it is packed by the next sweep.
func (s *Sweep) pack(number uint64, force bool) error {
	from, to := s.n.cfg.Log.Positions(number)
	if err := s.keepBase(); err != nil {
		return err
	}
	so := packedSo{marked: s.live.count(from, to), sparse: s.old(number) && s.covered(number) && s.n.exports.Load() == 0}
	if last, ok := s.n.settled[number]; ok && last.packedSo == so && !force {
		return nil // marks only ever go, so they are the same
	}
	delete(s.n.settled, number)
	how := s.packing(so.sparse)
	how.Force = force
	freed, settled, err := s.n.cfg.Log.Pack(number, how)
	if s.Freed += freed; settled {
		s.n.settled[number] = &settledSegment{packedSo: so}
		if force {
			s.n.settled[number].weight = &versionlog.Weight{} // nothing is left to gain
		}
	}
	if freed > 0 {
		s.copies = s.n.goneCopies(from, to, &s.live.records)
	}
	var damage *versionlog.Damage
	if errors.As(err, &damage) {
		s.n.log.Warn("damaged data is to be repaired from another node before its part of the log is packed", "err", err)
		s.n.askRepair(damage.LSN)
		return nil
	}
	switch errs.KindOf(err) {
	case errs.NoSpace:
		s.Unfinished = true
		return nil // there may be room when others are done
	case errs.Corrupt, errs.IO: // nobody can repair that, and the others are packed all the same
		s.n.log.Error("a part of the log cannot be packed", "err", err)
		return nil
	}
	return err
}
