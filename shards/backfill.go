package shards

import (
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/wire"
	"dfs/shards/repair"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

const (
	backfillTimeout        = 2 * time.Second // until other sources are tried; grows if batches are slow
	backfillBatchesPerTick = 4               // rate limit while a view is open
	// backfillGiveUpAfter is how long to keep asking for data that no peer has. A peer may have it
	// in its ring but no space to log it yet.
	backfillGiveUpAfter = 10 * time.Second
)

// backfiller obtains the data of metadata-only records. A node logs those while it catches up, if
// its disk is full or the source's data is corrupt. The backfiller works through the log one batch
// at a time. It asks the peers in turn, verifies the data against the local checksums and appends
// it as copies.
//
// Metadata-only records let a full replica free itself. Suppose that a node returns with a full disk,
// and has missed a large write and then the deletion of an old file. The node must apply the deletion
// to gain space, but the write comes first in the log. A rebuild is no way out, because a rebuild
// needs room for a second copy of the replica. Nor is a placeholder that a repair overwrites later,
// because the placeholder is as large as the data.
//
// Data that is corrupt or missing everywhere is skipped, so that it cannot block the cluster. Reads
// of it fail, and it is requested again when a peer connects or a scrub starts.
type backfiller struct {
	*env
	log      metadataLog
	applier  *applier
	syncer   *syncer
	missing  *missingData
	gaps     *repair.GapRepairer
	eviction *selfEviction
	fetching *fetchState

	active       *backfill      // nil when idle
	lastID       uint64         // ID of the latest requests
	timeout      time.Duration  // adaptive; applies if it exceeds backfillTimeout
	copiesEnd    versionlog.LSN // end of the last appended copy
	awaitingSync bool           // the view's backfill is complete but not yet durable
}

// A backfill is one pass over the log. Times are those of Config.Monotonic.
type backfill struct {
	unthrottled bool // this node is in no open view that needs the bandwidth
	done        func()
	budget      int // batches left until the next tick

	scanning bool // a background scan is looking for the next batch
	batch    missingBatch
	needed   map[ids.Version]record.Record // the records of batch whose data has not arrived

	round        int        // index of the source among the peers; -1 to start over
	source       ids.NodeID // the peer whose response is awaited, or 0
	askedAt      time.Duration
	inconclusive bool          // since round 0, a source may have been missed or has not answered fully
	stuckSince   time.Duration // when the batch first failed to make progress, or 0
}

// start backfills all missing data. It calls done when the data is in the log, though not
// necessarily durable.
func (b *backfiller) start(unthrottled bool, done func()) {
	b.active = &backfill{unthrottled: unthrottled, done: done, budget: backfillBatchesPerTick}
	b.nextBatch()
}

// startInView replaces any active backfill with a throttled one, if data is missing.
func (b *backfiller) startInView() {
	b.active = nil
	b.missing.backfilled = !b.missing.wanted.nonEmpty
	if !b.missing.backfilled {
		b.logger.Info("backfill started")
		b.start(false, b.finishInView)
	}
}

// finishInView marks the node as backfilled once the copies are durable (G9).
func (b *backfiller) finishInView() {
	if b.syncer.durable < b.copiesEnd {
		b.awaitingSync = true
		b.syncer.request()
		return
	}
	b.missing.backfilled = !b.missing.wanted.nonEmpty
	if b.missing.backfilled {
		b.logger.Info("backfill finished")
	}
}

func (b *backfiller) onSynced() {
	if b.awaitingSync {
		b.awaitingSync = false
		b.finishInView()
	}
}

// nextBatch starts a scan for the next batch, or finishes the backfill.
func (b *backfiller) nextBatch() {
	f := b.active
	if f == nil || f.scanning || len(f.needed) > 0 {
		return
	}
	from := b.missing.wanted
	limit := b.fetching.validUpTo() // no peer has the data of later versions
	if !from.nonEmpty || from.version > limit {
		b.active = nil
		f.done()
		return
	}
	if !f.unthrottled {
		if f.budget == 0 {
			return
		}
		f.budget--
	}
	f.scanning = true
	b.loop.Work(func() {
		batch, err := b.missing.scan(from, limit)
		b.gaps.RepairCause(err)
		b.loop.Post(func() { b.onScanned(f, batch, err) })
	})
}

func (b *backfiller) onScanned(f *backfill, batch missingBatch, err error) {
	if b.active != f {
		return
	}
	f.scanning = false
	if err != nil {
		b.markStuck("cannot scan the log", err)
		return // the next tick retries
	}
	f.batch = batch
	f.needed = make(map[ids.Version]record.Record, len(batch.records))
	f.round = 0
	for _, meta := range batch.records {
		f.needed[meta.Header().Version] = meta
	}
	if len(f.needed) == 0 {
		b.finishBatch()
		return
	}
	b.request()
}

// request asks this round's source for the records that are still needed.
func (b *backfiller) request() {
	f := b.active
	peers := b.loop.Peers()
	f.source = 0
	f.askedAt = b.cfg.Monotonic()
	b.lastID++
	if f.round >= len(peers) {
		b.onSourcesExhausted()
		return
	}
	f.source = peers[f.round]
	b.loop.Send(f.source, wire.BackfillReq{ID: b.lastID, Versions: slices.Sorted(maps.Keys(f.needed))})
}

func (b *backfiller) nextRound() {
	b.active.round++
	b.request()
}

// onSourcesExhausted decides what to do when every peer was asked for the rest of the batch.
func (b *backfiller) onSourcesExhausted() {
	f := b.active
	confirmed := f.stuckSince > 0 && !f.inconclusive
	all := b.loop.AllConnected()
	f.round = -1
	f.inconclusive = false
	switch {
	case confirmed && b.cfg.Monotonic()-f.stuckSince > backfillGiveUpAfter && (all || f.unthrottled):
		b.skipBatch()
	case confirmed && all && f.unthrottled && b.fetching.blocksViewChange():
		// The other nodes are waiting for this one, and can continue without it.
		b.eviction.request(errs.New(errs.IO, "data that this node lacks is corrupt or missing on all other nodes"))
	default:
		b.markStuck("no connected node has the data", nil)
	}
}

// markStuck records and logs the first failure of a batch.
func (b *backfiller) markStuck(why string, err error) {
	if f := b.active; f.stuckSince == 0 {
		f.stuckSince = b.cfg.Monotonic()
		b.logger.Warn("backfill stalled: "+why, "err", err, "links", b.loop.Connected())
	}
}

// skipBatch gives up on the rest of the batch.
func (b *backfiller) skipBatch() {
	f := b.active
	var lost []ids.Version
	for _, meta := range f.batch.records {
		if h := meta.Header(); f.needed[h.Version] != nil {
			lost = append(lost, h.Version)
			b.missing.skip(h)
		}
	}
	b.logger.Error("data is corrupt or missing on all replicas; reads of it will fail",
		"versions", lost, "links", b.loop.Connected())
	stuckSince := f.stuckSince
	clear(f.needed)
	b.finishBatch()
	f.stuckSince = stuckSince // do not wait again if the next batch is lost too
}

// retrySkipped requests skipped data again. v is the installed view, or nil.
func (b *backfiller) retrySkipped(v *activeView) {
	restored := b.missing.restoreSkipped()
	if restored && b.active == nil && v.isOpen() {
		b.startInView()
	}
}

func (b *backfiller) onPeerUp(v *activeView) {
	if b.active != nil {
		b.active.inconclusive = true
	}
	b.retrySkipped(v)
}

func (b *backfiller) onPeerDown(p ids.NodeID) {
	if b.active != nil {
		b.active.inconclusive = true
		b.onSourceDone(p)
	}
}

func (b *backfiller) onResponse(from ids.NodeID, m wire.BackfillResp) error {
	f := b.active
	if f == nil || m.ID != b.lastID || from != f.source {
		return nil
	}
	copies, parseErr := parseCopies(f.needed, m.Records)
	if err := b.appendCopies(copies); err != nil {
		switch {
		case errs.KindOf(err) != errs.NoSpace:
			b.loop.Fail(err)
		case f.unthrottled:
			b.eviction.request(err) // other nodes may be waiting for this one
		default:
			b.markStuck("the log is full", err)
			f.round = -1 // retry only after the timeout, as if there had been no response
		}
		return nil
	}
	b.timeout = min(2*(b.cfg.Monotonic()-f.askedAt), maxSourceTimeout)
	for _, r := range copies {
		delete(f.needed, r.Header().Version)
		f.inconclusive = true // the source may have more than fitted into the message
	}
	b.onSourceDone(from)
	return parseErr
}

// onSourceDone notes that p will send nothing more in this round.
func (b *backfiller) onSourceDone(p ids.NodeID) {
	f := b.active
	if f.source != p {
		return
	}
	f.source = 0
	if len(f.needed) == 0 {
		b.finishBatch()
	} else {
		b.nextRound()
	}
}

// finishBatch saves the progress and continues with the next batch.
func (b *backfiller) finishBatch() {
	f := b.active
	f.stuckSince = 0
	if f.unthrottled {
		b.syncer.request()
	}
	b.missing.advance(f.batch)
	tx := b.cfg.Index.Begin()
	b.missing.save(tx)
	if err := logmeta.Commit(tx); err != nil {
		b.loop.Fail(err)
		return
	}
	b.nextBatch()
}

func (b *backfiller) tick() {
	f := b.active
	if f == nil {
		return
	}
	f.budget = backfillBatchesPerTick
	switch timeout := max(backfillTimeout, b.timeout); {
	case len(f.needed) == 0:
		b.nextBatch()
	case f.source == 0:
		b.nextRound()
	case b.cfg.Monotonic()-f.askedAt > timeout:
		b.timeout = min(2*timeout, maxSourceTimeout)
		f.inconclusive = true
		b.nextRound()
	}
}
