package shards

import (
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// gapRepairer repairs corrupt record metadata, which hides both an operation and the start of the
// next record. All logs hold the same operations in the same order, so it fetches the gap between
// the surrounding intact records from a peer. Peers answer in any state, because the corrupt log
// may be the one that a view change is waiting to fetch.
type gapRepairer struct {
	*env
	log       repairLog
	copies    copyIndex
	rebuilder *rebuilder

	pending []*gapRepair
}

// gapRepair is the state of one gap's repair. Times are those of Config.Monotonic.
type gapRepair struct {
	gap       versionlog.Gap
	callbacks []func(error)
	started   time.Duration
	lastErr   error // reported if no peer can help

	peer    ids.NodeID // the current source; 0 between passes
	askedAt time.Duration
	ops     []record.Record // operations received from peer
	after   position        // where the next request continues
}

// repair starts repairing the corrupt metadata at lsn. It reads the log and is called off the event
// loop. done runs on the event loop.
func (r *gapRepairer) repair(lsn versionlog.LSN, done func(error)) {
	gap, err := r.log.Gap(lsn)
	if err != nil {
		r.rebuilder.reportIfFinal(errs.Wrap(errs.Corrupt, err, "the log is corrupt at LSN %d", lsn), err)
		r.post(func() { done(err) })
		return
	}
	r.post(func() { r.start(gap, done) })
}

// repairCause starts a repair if err was caused by corrupt metadata, and ignores the outcome.
func (r *gapRepairer) repairCause(err error) {
	if c := corruption(err); c != nil && c.InMetadata {
		r.repair(c.LSN, func(error) {})
	}
}

func (r *gapRepairer) start(gap versionlog.Gap, done func(error)) {
	for _, g := range r.pending {
		if g.gap.From == gap.From {
			g.callbacks = append(g.callbacks, done)
			return
		}
	}
	g := &gapRepair{gap: gap, callbacks: []func(error){done}, started: r.cfg.Monotonic(), lastErr: errNoCopy}
	r.pending = append(r.pending, g)
	r.askNextPeer(g)
}

// askNextPeer starts over with the peer that has the next higher ID, or ends the pass.
func (r *gapRepairer) askNextPeer(g *gapRepair) {
	for _, p := range r.peers() {
		if p > g.peer {
			g.peer, g.ops, g.after = p, nil, position{Version: g.gap.After, Time: g.gap.AfterTime}
			r.request(g)
			return
		}
	}
	g.askedAt, g.peer = r.cfg.Monotonic(), 0
}

func (r *gapRepairer) request(g *gapRepair) {
	g.askedAt = r.cfg.Monotonic()
	r.send(g.peer, wire.FetchReq{Ballot: wire.ForGapRepair, After: g.after})
}

// tick moves on from silent peers. It eventually gives up, unless no peer has had an answer and an
// absent node might.
func (r *gapRepairer) tick() {
	for _, g := range slices.Clone(r.pending) {
		now := r.cfg.Monotonic()
		switch waited := now - g.started; {
		case waited > repairGiveUpAfter && (r.allConnected() || g.lastErr != errNoCopy),
			r.cfg.softExpired(waited, repairGiveUpAfter):
			r.finish(g, g.lastErr)
		case now-g.askedAt > repairRetryInterval:
			r.askNextPeer(g)
		}
	}
}

func (r *gapRepairer) onResponse(from ids.NodeID, m wire.FetchResp) error {
	i := slices.IndexFunc(r.pending, func(g *gapRepair) bool { return g.peer == from && g.after.Version == m.After })
	if i < 0 {
		return nil // a late response
	}
	g := r.pending[i]
	ops, err := parseFetched(m.Records, g.after, r.cfg.subgroups())
	if err != nil || m.Status != wire.FetchMore && m.Status != wire.FetchDone {
		if m.Status == wire.FetchCompacted {
			g.lastErr = errs.New(errs.Corrupt, "node %d no longer has the records", from)
		}
		r.askNextPeer(g)
		return err
	}
	for _, op := range ops {
		g.after = positionOf(op.Header())
		if g.after.Version <= g.gap.Last {
			g.ops = append(g.ops, slices.Clone(op))
		}
	}
	if m.Status == wire.FetchMore && g.after.Version < g.gap.Last {
		r.request(g)
		return nil
	}
	r.cfg.Work(func() {
		err := r.log.RepairGap(g.gap, g.ops, r.copiesIn(g.gap))
		r.post(func() { r.onRewritten(g, err) })
	})
	return nil
}

// onRewritten finishes the repair, or tries the next peer if the records did not fit the gap. The
// peer's data may be corrupt too.
func (r *gapRepairer) onRewritten(g *gapRepair, err error) {
	if errs.KindOf(err) == errs.Corrupt {
		g.lastErr = err
		r.askNextPeer(g)
		return
	}
	r.finish(g, err)
}

func (r *gapRepairer) finish(g *gapRepair, err error) {
	r.pending = remove(r.pending, g)
	r.rebuilder.reportIfFinal(errs.New(errs.Corrupt, "the log is corrupt from LSN %d to %d", g.gap.From, g.gap.To), err)
	if err == nil {
		r.logger.Warn("a corrupt range of the log was rebuilt from another node",
			"from", g.gap.From, "to", g.gap.To, "operations", len(g.ops))
	}
	for _, done := range g.callbacks {
		done(err)
	}
	g.callbacks = nil
}

// copiesIn reconstructs the metadata of the copies that the index places in a gap, by position.
func (r *gapRepairer) copiesIn(gap versionlog.Gap) map[versionlog.LSN]record.Record {
	copies := map[versionlog.LSN]record.Record{}
	for _, row := range r.copies.rows(0, gap.From) { // an original precedes its copy
		of := originalOf(row)
		if at, ok := r.copies.find(of); ok && at >= gap.From && at < gap.To {
			if meta, err := r.log.Metadata(of); err == nil {
				copies[at] = versionlog.ReclaimedCopyOf(meta)
			}
		}
	}
	return copies
}
