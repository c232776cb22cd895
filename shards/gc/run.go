package gc

import (
	"context"
	"errors"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/loop"
	"dfs/shards/statemachine"
)

const (
	// gcBatchRows is the number of index rows handled at a time. Deleting them must not delay a
	// step.
	gcBatchRows = 256
	// rowsPerMiB is the number of rows or references that cost about as much as a MiB of log I/O.
	rowsPerMiB = 16 << 10
)

// A Run is one garbage collection. The caller drives it with Next, off the event loop.
type Run struct {
	Retained retention.Retained // the timestamps that this run preserves
	Trims    uint64             // the number of history trims that this run takes into account
	Durable  hlc.Timestamp      // the local state up to here was persisted by all members

	// Thorough makes the run compact segments with little dead data even if the disk is not low.
	// The caller may set it before the first call of Next.
	Thorough bool
	// Erasure, which may be set likewise, must have begun before the run.
	Erasure *Erasure

	Rows       int64 // index rows deleted
	RowBytes   int64 // uncompressed size of the deleted rows
	Freed      int64 // bytes of log files freed
	Unfinished bool  // another run can free more, even if retention does not change

	*Collector
	pace    func(bytes int) error
	root    index.Reader
	visible statemachine.RowFilter
	cutoff  hlc.Timestamp // cutoff of the latest history trim

	loopDone   chan struct{} // closed when the event loop has done the last request; nil if none is pending
	next       ids.Subgroup  // the next subgroup in phase 1 or 2
	rowScan    *index.Sweep  // the scan in progress in phase 1
	hasPrivate bool          // phase 1 includes statemachine.Private
	marking    bool          // phase 1 is complete
	marked     bool          // phase 2 is complete
	clearings  uint64        // Clearer.Clearings before the current pass of phase 2
	live       liveData
	segments   []uint64 // the segments left in phase 3
	deadCopies [][]byte // rows of copies that the last compaction made obsolete
	greedy     greedyPhase
	exact      *exactRefs // nil without an Erasure
	erasing    erasePhase
}

// Begin begins a run. Only one may be in use at a time. root says what to retain: it is a state of
// subgroup 0 that is durable in the group that holds it, or nil for the local one. pace is called
// before I/O of the given size, or equivalent work; it may block, and its error ends the run. Begin
// returns nil shortly after a start, until the node knows what all members have persisted.
func (c *Collector) Begin(root index.Reader, pace func(bytes int) error) *Run {
	machine := c.cfg.Machine
	durable := c.DurableEverywhere()
	if durable.Version == 0 {
		return nil
	}
	at := min(durable.Time, c.cfg.Applied())
	if root == nil {
		root = c.cfg.Index.At(ids.Namespace, at)
	}
	g := &Run{Collector: c, pace: pace, root: root, Retained: machine.Retained(root), Durable: at}
	g.Trims, g.cutoff = machine.Trims(root)
	_, g.hasPrivate = machine.(statemachine.Dispatcher)
	g.visible = machine.Visible(c.cfg.Index, root)
	return g
}

// Ready reports whether Next would proceed without waiting for the event loop.
func (g *Run) Ready() bool { return g.loopDone == nil || loop.IsClosed(g.loopDone) }

// Next does one increment of work and reports whether there is more. It fails with errs.Interrupted
// if ctx ends while it waits for the event loop.
func (g *Run) Next(ctx context.Context) (more bool, err error) {
	if g.loopDone != nil {
		select {
		case <-g.loopDone:
			g.loopDone = nil
		case <-ctx.Done():
			return false, errs.New(errs.Interrupted, "garbage collection was canceled")
		}
	}
	switch sub := g.next; {
	case g.rowScan != nil:
		err = g.scanRows()
	case !g.marking && int(sub) <= g.cfg.Shards:
		g.sweep(sub)
		g.next++
	case !g.marking && sub != statemachine.Private && g.hasPrivate:
		g.sweep(statemachine.Private)
		g.next = statemachine.Private
	case !g.marking:
		g.marking = true
		err = g.beginMarking()
	case int(sub) <= g.cfg.Shards:
		err = g.mark(sub)
		g.next++
	case !g.marked:
		g.endMarking()
	case len(g.deadCopies) > 0:
		count := min(len(g.deadCopies), gcBatchRows)
		g.deleteRows(g.deadCopies[:count])
		g.deadCopies = g.deadCopies[count:]
	case len(g.segments) > 0:
		err = g.compact(g.segments[0], false)
		g.segments = g.segments[1:]
	default:
		if more, err = g.nextGreedy(); more || err != nil {
			return more, err
		}
		return g.nextErasure()
	}
	return err == nil, err
}

// onLoop runs fn on the event loop, the only writer of the index and of the log's end. The
// following call of Next waits for it. An error stops the replica.
func (g *Run) onLoop(fn func() error) {
	done := make(chan struct{})
	g.loopDone = done
	g.post(func() error {
		err := fn()
		if err == nil {
			close(done)
		}
		return err
	})
}

// sweep starts the scan of a subgroup's history.
func (g *Run) sweep(sub ids.Subgroup) {
	g.rowScan = g.cfg.Index.Sweep(sub, func(v index.Version) bool {
		return v.Until > g.Durable || g.visible(sub, v) // G11
	})
	// A machine may give up a version as soon as its key is deleted. A backup must still learn of that deletion.
	g.rowScan.Complete = max(g.Retained.From, g.cutoff)
}

// scanRows finds and deletes the next batch of invisible rows.
func (g *Run) scanRows() error {
	if err := g.pace(gcBatchRows * (1 << 20 / rowsPerMiB)); err != nil {
		return err
	}
	rows, more := g.rowScan.Next(gcBatchRows)
	if !more {
		g.RowBytes += g.rowScan.Bytes
		g.rowScan = nil
	}
	if len(rows) > 0 {
		g.deleteRows(rows)
	}
	return g.cfg.Index.Err()
}

func (g *Run) deleteRows(rows [][]byte) {
	g.Rows += int64(len(rows))
	g.onLoop(func() error {
		tx := g.cfg.Index.Begin()
		tx.DeleteRows(rows)
		return logmeta.Commit(tx)
	})
}

// beginMarking fixes the set of segments that this run may compact.
func (g *Run) beginMarking() error {
	// Fetched operations, or a seal by the previous run, may not be durable yet.
	if g.adopted.Load() != nil || g.Thorough || g.Erasure != nil || g.cfg.Disk().Low() {
		if _, err := g.cfg.Log.Sync(); err != nil {
			return err
		}
	}
	g.segments = g.cfg.Log.Compactable(g.DurableEverywhere().Version)
	g.greedy = greedyPhase{unweighed: g.segments, eligible: uint64(len(g.segments))}
	g.live = newLiveData(g.cfg.Log.End())
	if g.Erasure != nil {
		g.exact = newExactRefs(g.Erasure.from, maxExactRefs)
	}
	g.expireEarly()
	g.beginPass()
	return g.prepareCheckpoint()
}

// beginPass starts a pass of marking over all shards.
func (g *Run) beginPass() {
	g.next = 1
	if v, ok := g.cfg.Machine.(statemachine.Clearer); ok {
		g.onLoop(func() error {
			g.clearings = v.Clearings()
			return nil
		}) // between transactions
	}
}

// endMarking ends phase 2, unless a shard has lost its rows during the pass. A shard that was already
// marked may have begun to share its data just before that.
func (g *Run) endMarking() {
	v, ok := g.cfg.Machine.(statemachine.Clearer)
	g.marked = !ok || v.Clearings() == g.clearings
	if !g.marked {
		g.beginPass()
	} else if g.exact != nil {
		g.exact.merge()
	}
}

// keep marks a range of data.
func (g *Run) keep(ref statemachine.DataRef) {
	g.live.add(ref)
	if g.exact != nil {
		g.exact.add(ref)
	}
}

// mark marks the data to which a subgroup refers.
func (g *Run) mark(sub ids.Subgroup) error {
	count := 0
	err := g.cfg.Machine.References(g.cfg.Index, g.root, sub, func(ref statemachine.DataRef) error {
		g.keep(ref)
		if !ref.Sum.Exact() {
			// Erased bytes keep their CRC only as a whole. An empty reference at each end of the checksum's
			// range prevents an erasure across that end, and still lets the margins be erased.
			from, to := ref.Summed()
			g.keep(statemachine.DataRef{LSN: ref.LSN, Off: from})
			g.keep(statemachine.DataRef{LSN: ref.LSN, Off: to})
		}
		count++
		if count%rowsPerMiB == 0 {
			return g.pace(1 << 20)
		}
		return nil
	})
	return errors.Join(err, g.cfg.Index.Err())
}
