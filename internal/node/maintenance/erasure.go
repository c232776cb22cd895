package maintenance

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
	"dfs/shards/gc"
	"dfs/shards/group"
)

const (
	// A replica erases expired data once per retention.Policy.All, within these limits.
	minErasurePeriod, maxErasurePeriod = time.Minute, 24 * time.Hour

	erasureBeginTimeout = 5 * time.Second
	eagerErasureRuns    = 3 // runs of an erasure that follow each other without a pause
	erasureReportPeriod = time.Second

	// importing is the erasureScope.moves of a replica that is receiving a shard.
	importing = math.MaxUint64
)

// An erasureScope says what an erasure covers. It is the label of a gc.Erasure.
type erasureScope struct {
	purges uint64        // retain.Purges
	moves  uint64        // changes with each move of a shard, which may bring purged data along
	at     hlc.Timestamp // when the erasure began
	reach  time.Duration // see reachOf
}

// erasureRules ends the label of an erasure that has gone by contents.Lifetimes. Earlier releases have missed the
// data whose rows were deleted after a purged file had left its path. So their erasures count for no purge.
const erasureRules = 1

func (s erasureScope) encode() []byte {
	return codec.AppendUvarints(nil, s.purges, s.moves, uint64(s.at), uint64(s.reach), erasureRules)
}

// reachOf returns a number that falls when a policy is shortened.
func reachOf(p retention.Policy) time.Duration {
	all, hourly, daily := p.Durations()
	return all/4 + hourly/4 + daily/4 // each may be retention.Forever
}

// staging has the files of a replica's state transfers. It is implemented by shards.Node.
type staging interface {
	HasStagedData() bool
	DiscardStagedData()
}

// eraser schedules the erasures of one replica (MT5). It is owned by runGC, except where noted.
type eraser struct {
	active    *gc.Erasure   // nil if none is in progress
	scope     erasureScope  // of active
	runs      int           // of active
	shortened hlc.Timestamp // when a policy was first seen to be shorter than at the last erasure
	copied    bool          // purged data was defragmented since the last erasure began

	defragmented sync.Map               // set of ids.Ino, filled by the event loop
	erased       atomic.Pointer[uint64] // the number of purges that are erased; nil until it is known
	purges       atomic.Uint64          // the number of purges that the replica knows of
	staging      staging                // safe for concurrent use
}

// noteDefragment records the files whose data is copied to the end of the log. A copy that was in
// flight during a purge may arrive after the erasure has begun.
func (w *worker) noteDefragment(sub ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
	if inner, _, ok := group.Unwrap(op); ok && sub != ids.Namespace && contents.Rewrites(inner) > 0 {
		decoded, _ := contents.Decode(inner)
		w.eraser.defragmented.Store(decoded.(contents.Defragment).Ino, nil)
	}
}

// decodeErasureScope parses the label of an erasure.
func decodeErasureScope(label []byte) (_ erasureScope, ok bool) {
	d := codec.NewDecoder(label)
	s := erasureScope{d.Uvarint(), d.Uvarint(), hlc.Timestamp(d.Uvarint()), time.Duration(d.Uvarint())}
	if d.Len() == 0 || d.Uvarint() < erasureRules {
		s.purges = 0
	}
	return s, d.Done()
}

// lastErasure returns the scope of the replica's last complete erasure.
func (w *worker) lastErasure() erasureScope {
	s, ok := decodeErasureScope(w.Engine.GC().LastErasure())
	if !ok {
		return erasureScope{at: w.Engine.Born(), reach: reachOf(retention.Default())}
	}
	return s
}

func (w *worker) moves() (sum uint64) {
	for sub := ids.Subgroup(1); int(sub) <= w.cfg.Shards; sub++ {
		if w.Importing(sub) {
			return importing
		}
		sum += w.LastMove(sub)
	}
	return sum
}

// scheduleErasure begins an erasure if one is due, and reports whether garbage collection should run
// for it now. copied is as for newGC. rested means that the pause after the last run is over.
func (w *worker) scheduleErasure(ctx context.Context, copied index.Reader, rested bool) (run bool) {
	e := &w.eraser
	names := copied
	if names == nil {
		names = w.Engine.Applied(ids.Namespace)
	}
	policy, retained := retain.Retained(names)
	last := w.lastErasure()
	next := erasureScope{purges: retain.Purges(names), at: w.now(), reach: reachOf(policy)}
	e.purges.Store(next.purges)
	// If the namespace moves away during an erasure, the replica falls back on a copy of the rules that may lack the
	// purge. A run by that copy would keep the purged data, and must not complete the erasure.
	if next.purges < e.scope.purges {
		e.active = nil
	}
	if last.at == 0 && w.Engine.Serving() { // the log is empty
		e.erased.Store(&next.purges)
	}
	if last.at == 0 || next.purges < last.purges { // the log or the rules have not arrived yet
		return false
	}
	if next.purges > 0 {
		next.moves = w.moves()
	}
	for ino := range e.defragmented.Range {
		e.defragmented.Delete(ino)
		if retain.RulesOf(names).Purged(ino.(ids.Ino), hlc.Latest) {
			e.copied = true
			e.active = nil
		}
	}
	erased := last.purges
	if e.copied || next.moves == importing || next.moves != last.moves && last.purges > 0 {
		erased = 0
	}
	e.erased.Store(&erased)

	if e.active != nil && next.purges == e.scope.purges {
		return rested || e.runs < eagerErasureRuns
	}
	if !e.due(last, next, policy, retained, rested) || !w.Engine.Serving() {
		return false
	}
	ctx, cancel := w.scheduler.WithTimeout(ctx, erasureBeginTimeout)
	defer cancel()
	e.active, _ = w.Engine.BeginErasure(ctx, next.encode()) // the next poll tries again
	if next.purges > last.purges {
		e.staging.DiscardStagedData()
	}
	e.scope = next
	e.runs = 0
	return e.active != nil
}

// due reports whether to begin an erasure with the scope next.
func (e *eraser) due(last, next erasureScope, policy retention.Policy, kept retention.Retained, rested bool) bool {
	if next.reach >= last.reach {
		e.shortened = 0
	} else if e.shortened == 0 {
		e.shortened = next.at - hlc.Timestamp(gcPollPeriod)
	}
	switch {
	case next.purges > last.purges, e.copied:
		return true
	case e.shortened != 0 && kept.From >= e.shortened-hlc.Timestamp(policy.All): // the policy is in effect
		return true
	case next.moves != last.moves && next.moves != importing:
		return rested
	}
	return rested && time.Duration(next.at-last.at) >= min(max(policy.All, minErasurePeriod), maxErasurePeriod)
}

// endRun follows each garbage collection.
func (e *eraser) endRun() {
	e.runs++
	if e.active != nil && e.active.Done {
		e.active = nil
		e.copied = false
	}
}

// reportErasures keeps the namespace informed of how many purges all replicas on this node have
// erased, until ctx ends. It runs with the root group, of which every node has a replica.
func (w *worker) reportErasures(ctx context.Context) {
	var reported uint64 // if known
	known := false
	var format dataformat.Format
	w.scheduler.Every(ctx, erasureReportPeriod, func() {
		if current := w.cfg.Router.Format(); current != format { // which may begin a new count
			format = current
			known = false
		}
		isNews := func(least, most uint64, ok bool) bool {
			return ok && (known && least != reported || !known && most > 0)
		}
		var running []ids.Group
		for g := range w.erasers.Range {
			running = append(running, g.(ids.Group))
		}
		if !isNews(w.erasedIn(running)) { // which saves reading the directory
			return
		}
		least, most, ok := w.erasedHere()
		if !isNews(least, most, ok) {
			return
		}
		op := retain.ReportErasure{Node: w.Engine.Self(), Purges: least, Nodes: w.Engine.Members()}
		_, err := w.submit(ctx, ids.Namespace, op.Encode())
		reported = least
		known = err == nil
	})
}

// erasedHere returns the least number of purges that a replica of this node has erased, and the greatest
// that one knows of. ok is false if one of them is not running.
func (w *worker) erasedHere() (least, most uint64, ok bool) {
	groups, all := w.cfg.Stored()
	least, most, ok = w.erasedIn(append(groups, group.Root))
	return least, most, ok && all
}

// erasedIn is erasedHere for the replicas of some groups.
func (w *worker) erasedIn(groups []ids.Group) (least, most uint64, ok bool) {
	least = math.MaxUint64
	for _, g := range groups {
		e, running := w.erasers.Load(g)
		if !running {
			return 0, 0, false
		}
		erased := e.(*eraser).erased.Load()
		if erased == nil {
			return 0, 0, false
		}
		least = min(least, *erased)
		most = max(most, *erased, e.(*eraser).purges.Load())
		if e.(*eraser).staging.HasStagedData() { // which may be older than any purge
			least = 0
		}
	}
	return least, most, true
}
