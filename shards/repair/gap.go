package repair

import (
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// GapRepairer repairs corrupt record metadata, which hides both an operation and the start of the
// next record. All logs hold the same operations in the same order, so it fetches the gap between
// the surrounding intact records from a peer. Peers answer in any state, because the corrupt log
// may be the one that a view change is waiting to fetch.
type GapRepairer struct {
	cfg  Config
	loop *loop.Loop

	pending []*gapRepair
}

// NewGapRepairer returns a repairer of metadata. Its Tick and OnResponse belong to the event loop.
func NewGapRepairer(l *loop.Loop, cfg Config) *GapRepairer { return &GapRepairer{cfg: cfg, loop: l} }

// gapRepair is the state of one gap's repair. Times are those of the monotonic clock.
type gapRepair struct {
	gap       versionlog.Gap
	callbacks []func(error)
	started   time.Duration
	lastErr   error // reported if no peer can help

	peer    ids.NodeID // the current source; 0 between passes
	askedAt time.Duration
	ops     []record.Record // operations received from peer
	after   wire.Position   // where the next request continues
}

// Repair starts repairing the corrupt metadata at lsn. It reads the log and is called off the event
// loop. done runs on the event loop.
func (r *GapRepairer) Repair(lsn versionlog.LSN, done func(error)) {
	gap, err := r.cfg.Log.Gap(lsn)
	if err != nil {
		r.cfg.reportIfFinal(errs.Wrap(errs.Corrupt, err, "the log is corrupt at LSN %d", lsn), err)
		r.loop.Post(func() { done(err) })
		return
	}
	r.loop.Post(func() { r.start(gap, done) })
}

// RepairCause starts a repair if err was caused by corrupt metadata, and ignores the outcome.
func (r *GapRepairer) RepairCause(err error) {
	if c := versionlog.CorruptionOf(err); c != nil && c.InMetadata {
		r.Repair(c.LSN, func(error) {})
	}
}

func (r *GapRepairer) start(gap versionlog.Gap, done func(error)) {
	for _, g := range r.pending {
		if g.gap.From == gap.From {
			g.callbacks = append(g.callbacks, done)
			return
		}
	}
	g := &gapRepair{gap: gap, callbacks: []func(error){done}, started: r.loop.Monotonic(), lastErr: errNoCopy}
	r.pending = append(r.pending, g)
	r.askNextPeer(g)
}

// askNextPeer starts over with the peer that has the next higher ID, or ends the pass.
func (r *GapRepairer) askNextPeer(g *gapRepair) {
	for _, p := range r.loop.Peers() {
		if p > g.peer {
			g.peer = p
			g.ops = nil
			g.after = wire.Position{Version: g.gap.After, Time: g.gap.AfterTime}
			r.request(g)
			return
		}
	}
	g.askedAt = r.loop.Monotonic()
	g.peer = 0
}

func (r *GapRepairer) request(g *gapRepair) {
	g.askedAt = r.loop.Monotonic()
	r.loop.Send(g.peer, wire.FetchReq{Ballot: wire.ForGapRepair, After: g.after})
}

// Tick moves on from silent peers. It eventually gives up, unless no peer has had an answer and an
// absent node might.
func (r *GapRepairer) Tick() {
	for _, g := range slices.Clone(r.pending) {
		now := r.loop.Monotonic()
		switch waited := now - g.started; {
		case waited > giveUpAfter && (r.loop.AllConnected() || g.lastErr != errNoCopy),
			r.cfg.timedOut(waited):
			r.finish(g, g.lastErr)
		case now-g.askedAt > retryInterval:
			r.askNextPeer(g)
		}
	}
}

// OnResponse collects the records of a gap, and rewrites it after the last. An error means that the
// message is invalid.
func (r *GapRepairer) OnResponse(from ids.NodeID, m wire.FetchResp) error {
	i := slices.IndexFunc(r.pending, func(g *gapRepair) bool { return g.peer == from && g.after.Version == m.After })
	if i < 0 {
		return nil // a late response
	}
	g := r.pending[i]
	ops, err := wire.ParseFetched(m.Records, g.after, r.cfg.Subgroups)
	if err != nil || m.Status != wire.FetchMore && m.Status != wire.FetchDone {
		if m.Status == wire.FetchCompacted {
			g.lastErr = errs.New(errs.Corrupt, "node %d no longer has the records", from)
		}
		r.askNextPeer(g)
		return err
	}
	for _, op := range ops {
		g.after = wire.PositionOf(op.Header())
		if g.after.Version <= g.gap.Last {
			g.ops = append(g.ops, slices.Clone(op))
		}
	}
	if m.Status == wire.FetchMore && g.after.Version < g.gap.Last {
		r.request(g)
		return nil
	}
	r.loop.Work(func() {
		err := r.cfg.Log.RepairGap(g.gap, g.ops, r.copiesIn(g.gap))
		r.loop.Post(func() { r.onRewritten(g, err) })
	})
	return nil
}

// onRewritten finishes the repair, or tries the next peer if the records did not fit the gap. The
// peer's data may be corrupt too.
func (r *GapRepairer) onRewritten(g *gapRepair, err error) {
	if errs.KindOf(err) == errs.Corrupt {
		g.lastErr = err
		r.askNextPeer(g)
		return
	}
	r.finish(g, err)
}

func (r *GapRepairer) finish(g *gapRepair, err error) {
	r.pending = slices.DeleteFunc(r.pending, func(other *gapRepair) bool { return other == g })
	r.cfg.reportIfFinal(errs.New(errs.Corrupt, "the log is corrupt from LSN %d to %d", g.gap.From, g.gap.To), err)
	if err == nil {
		r.loop.Logger.Warn("a corrupt range of the log was rebuilt from another node",
			"from", g.gap.From, "to", g.gap.To, "operations", len(g.ops))
	}
	for _, done := range g.callbacks {
		done(err)
	}
	g.callbacks = nil
}

// copiesIn reconstructs the metadata of the copies that the index places in a gap, by position.
func (r *GapRepairer) copiesIn(gap versionlog.Gap) map[versionlog.LSN]record.Record {
	copies := map[versionlog.LSN]record.Record{}
	for _, row := range r.cfg.Copies.Rows(0, gap.From) { // an original precedes its copy
		of := logmeta.OriginalOf(row)
		if at, ok := r.cfg.Copies.Find(of); ok && at >= gap.From && at < gap.To {
			if meta, err := r.cfg.Log.Metadata(of); err == nil {
				copies[at] = versionlog.ReclaimedCopyOf(meta)
			}
		}
	}
	return copies
}
