package shards

import (
	"fmt"
	"math"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/wire"
	"dfs/shards/transfer"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

const (
	piecesPerSource = 32 // pieces before sources rotate; each new source must seek in its log
	piecesPerSync   = 16

	fetchTimeout      = 2 * time.Second   // until the next source is tried; grows if pieces are slow
	soleSourceTimeout = 10 * fetchTimeout // long, to avoid duplicates on a slow link
	maxSourceTimeout  = time.Minute       // limit of the adaptive timeouts

	caughtUpWithin   = 20 * time.Millisecond // a round this short means that the node has caught up
	maxCatchUpRounds = 8                     // then the node joins even if writers keep pace with it
)

// TruncateError stops a node whose log ends in operations that the cluster has lost: it alone had
// persisted them, and was absent when the others restarted. The owner must truncate the log after
// version After and start the node again.
type TruncateError struct {
	After ids.Version
	// Diverged means that the others have operations in place of these. The node may be counted on
	// to have them, so the owner must set Config.LogLost until the node has installed a view.
	Diverged bool
}

// Error names the version at which to truncate.
func (e *TruncateError) Error() string {
	return fmt.Sprintf("operations after version %v were lost by all other nodes; the log must be truncated", e.After)
}

// A fetch is one attempt to bring the log up to date. Times are those of Config.Monotonic.
type fetch struct {
	ballot  uint64 // see wire.FetchReq
	catchUp bool   // the view continues without this node; otherwise a view change is waiting
	hasAll  bool   // all records of this round have arrived, though perhaps not their data

	sources []ids.NodeID  // requests go to the first
	pieces  int           // pieces received since the sources last rotated
	askedAt time.Duration // time of the last request
	timeout time.Duration // adaptive; applies if it exceeds the default
	search  *tailSearch   // set once the log is known to have diverged

	triedResuming bool // the source of an interrupted state transfer has been asked

	rounds     int // completed catch-up rounds
	roundStart time.Duration
	resting    bool           // a learner on probation starts its next round on the next tick
	complete   bool           // all records and data of this round have arrived
	end        versionlog.LSN // end of the log when the round became complete
}

func (f *fetch) rotateSources() {
	f.sources = append(f.sources[1:], f.sources[0])
	f.pieces = 0
}

// fetchState is the part of logFetcher that backfill and the log server consult.
type fetchState struct {
	active     *fetch          // nil if there is no fetch
	truncation *logmeta.Prefix // what must remain of the log if the proposed view is installed, or nil
}

// validUpTo returns the last version that survives the pending truncation, if any.
func (s *fetchState) validUpTo() ids.Version {
	if s.truncation != nil {
		return s.truncation.Version
	}
	return math.MaxUint64
}

// validPrefix returns the part of the log that survives the pending truncation, if any.
func (s *fetchState) validPrefix(o *order) logmeta.Prefix {
	if s.truncation != nil {
		return *s.truncation
	}
	return o.lastPrefix()
}

func (s *fetchState) catchingUp() bool { return s.active != nil && s.active.catchUp }

func (s *fetchState) blocksViewChange() bool { return s.active != nil && !s.active.catchUp }

// admitsData reports whether disk has space for fetched or backfilled data. Data that a view change
// waits for is always admitted.
func (s *fetchState) admitsData(disk Disk) bool {
	if s.active == nil {
		return !disk.Full()
	}
	return s.blocksViewChange() || disk.AdmitsMissedData()
}

// logFetcher extends the local log with the records of peers, during a view change or to catch up
// with a running view. Afterwards it backfills any data that the source did not have, or for
// which there was no space.
//
// One request is outstanding at a time, so the fetcher's speed bounds the load on the sources. They
// take turns, and one that times out is skipped. Its late response is still accepted and the
// timeout grows, because on a slow link all sources may be late.
//
// Catching up repeats until a round, including its sync, is short, because the remainder is fetched
// while all members wait. catchUpThrottle ensures that the rounds converge.
type logFetcher struct {
	*env
	*fetchState
	log        metadataLog
	hashes     logmeta.Hashes
	order      *order
	syncer     *syncer
	backfiller *backfiller
	transfer   *transfer.Receiver
	eviction   *selfEviction
	demoter    *demoter
	ingest     func([]record.Record) error // logs and applies records
	onDiskFull func(source ids.NodeID)     // called after catching up by a piece on a full disk

	lastSource    ids.NodeID // sender of the last piece
	loggedCatchUp bool       // the start of catching up has been logged
}

// start begins a fetch. If this node is the first source, only data is missing.
func (l *logFetcher) start(sources []ids.NodeID, ballot uint64, catchUp bool) {
	l.backfiller.active = nil
	f := &fetch{ballot: ballot, sources: slices.Clone(sources), catchUp: catchUp, roundStart: l.cfg.Monotonic()}
	l.active = f
	// Prefer the last source, which still has a cursor at the right position.
	if i := slices.Index(f.sources, l.lastSource); i > 0 && f.sources[0] != l.cfg.Self.Node {
		f.sources[0], f.sources[i] = f.sources[i], f.sources[0]
	}
	// Log only once: a node that some member cannot reach catches up again every second.
	if !catchUp || !l.loggedCatchUp {
		l.logger.Info("fetching missing log records", "sources", f.sources, "catching up", catchUp)
	}
	l.loggedCatchUp = catchUp
	if f.sources[0] == l.cfg.Self.Node {
		l.transfer.AbortCatchUp()
		f.hasAll = true
	}
	l.proceed(f)
}

func (l *logFetcher) onViewInstalled() {
	l.active = nil
	l.loggedCatchUp = false
	l.transfer.AbortCatchUp()
}

func (l *logFetcher) needsRecords() bool { return l.active != nil && !l.active.hasAll }

// proceed requests the next piece or, after the last, starts the backfill.
func (l *logFetcher) proceed(f *fetch) {
	if !f.hasAll {
		l.request()
		return
	}
	l.backfiller.start(true, func() {
		if l.active == f {
			f.complete = true
			f.end = l.log.End()
			l.syncer.request()
		}
	})
}

// asked returns the prefix of the local log whose continuation the active fetch asks for. ok is false
// while a search is choosing it.
func (l *logFetcher) asked() (p logmeta.Prefix, ok bool) {
	if s := l.active.search; s != nil {
		return s.probe, s.probe.Version != 0
	}
	return l.order.lastPrefix(), true
}

func (l *logFetcher) request() {
	f := l.active
	f.askedAt = l.cfg.Monotonic()
	if after, ok := l.asked(); ok {
		l.loop.Send(f.sources[0], wire.FetchReq{
			Ballot: f.ballot, After: after.Position, Hash: after.Hash, Landmark: position(l.order.landmarks.get()),
		})
	}
}

// resume repeats the current request, if there is one.
func (l *logFetcher) resume() {
	if l.needsRecords() {
		l.request()
	}
}

// tick tries the next source after a timeout. A sole source is asked again, since it may have
// failed to read its log or its response may have been corrupt.
func (l *logFetcher) tick() {
	if f := l.active; f != nil && f.resting {
		l.nextRound(f)
	}
	if !l.needsRecords() || l.transfer.CatchingUp() {
		return
	}
	f := l.active
	timeout := max(fetchTimeout, f.timeout)
	if len(f.sources) == 1 {
		timeout = max(soleSourceTimeout, f.timeout)
	}
	if l.cfg.Monotonic()-f.askedAt > timeout {
		f.timeout = min(2*timeout, maxSourceTimeout)
		f.rotateSources()
		l.request()
	}
}

// onPeerUp adds a source: any member of a running view can serve a catch-up.
func (l *logFetcher) onPeerUp(p ids.NodeID) {
	if f := l.active; f != nil && f.catchUp && !slices.Contains(f.sources, p) {
		f.sources = append(f.sources, p)
	}
}

// onPeerDown removes a source. The loss of the last one is left to the view core.
func (l *logFetcher) onPeerDown(p ids.NodeID) {
	f := l.active
	if f == nil || len(f.sources) == 1 || !slices.Contains(f.sources, p) {
		return
	}
	wasAsked := f.sources[0] == p
	f.sources = remove(f.sources, p)
	f.pieces = 0
	if wasAsked {
		l.resume()
	}
}

// expects reports whether m belongs to the active fetch and continues at the end of the log. The
// node may have lost that end since it sent the request.
func (l *logFetcher) expects(from ids.NodeID, m wire.FetchResp) bool {
	f := l.active
	if !l.needsRecords() {
		return false
	}
	after, ok := l.asked()
	return ok && slices.Contains(f.sources, from) && m.Ballot == f.ballot && m.After == after.Version
}

func (l *logFetcher) onResponse(from ids.NodeID, m wire.FetchResp) error {
	if !l.expects(from, m) || l.transfer.CatchingUp() { // a state transfer supersedes the fetch
		return nil
	}
	f := l.active
	o := l.order
	if f.search != nil {
		l.onProbe(f, from, m.Status)
		return nil
	}
	switch m.Status {
	case wire.FetchTruncate, wire.FetchSourceEnds:
		return l.onTruncate(from, m)
	case wire.FetchCompacted:
		l.onCompacted(f, from)
		return nil
	case wire.FetchForgotten:
		l.loop.Fail(&DivergenceError{Source: from, Missing: o.landmarks.get()})
		return nil
	case wire.FetchDiverged:
		l.searchTail(f, from)
		return nil
	}
	recs, err := wire.ParseFetched(m.Records, o.lastPosition(), l.cfg.subgroups())
	if err != nil || !l.store(recs) {
		return err
	}
	if f.catchUp && l.cfg.Disk().Full() {
		l.onDiskFull(from)
	}
	if from == f.sources[0] {
		f.timeout = min(2*(l.cfg.Monotonic()-f.askedAt), maxSourceTimeout)
	}
	f.pieces++
	l.lastSource = from
	if m.Status == wire.FetchDone || f.pieces%piecesPerSync == 0 {
		l.syncer.request() // keeps the final sync short
	}
	if f.pieces == piecesPerSource {
		f.rotateSources()
	}
	if m.Status == wire.FetchDone {
		f.hasAll = true
	}
	l.proceed(f)
	return nil
}

// onCompacted starts a state transfer, because a source no longer has the records that follow the log.
//
// An interrupted transfer saves work only if it continues from the same node. So the fetcher turns to
// that node, and waits for it while that is worthwhile. A fetch that a view change needs does not
// wait for that node to return. It asks the node once if it is among the sources, which costs one fetch
// timeout if the node is silent.
func (l *logFetcher) onCompacted(f *fetch, from ids.NodeID) {
	earlier, worthWaiting := l.transfer.Resumable()
	waits := worthWaiting && f.catchUp
	if slices.Contains(l.loop.Peers(), earlier) {
		l.onPeerUp(earlier) // the fetch may be younger than the link
	}
	i := slices.Index(f.sources, earlier)
	switch {
	case earlier != from && i >= 0 && (waits || !f.triedResuming):
		f.triedResuming = true
		f.sources[0], f.sources[i] = f.sources[i], f.sources[0]
		l.request()
	case earlier != from && waits:
		l.transfer.Postpone()
	default:
		f.triedResuming = false // for the next interruption
		l.transfer.StartCatchUp(from)
	}
}

// store logs and applies fetched records, and reports whether it succeeded. On a full disk it drops
// their data, so that the node can still reach the deletions that follow.
func (l *logFetcher) store(recs []record.Record) bool {
	if len(recs) == 0 {
		return true
	}
	if !l.admitsData(l.cfg.Disk()) {
		for i, r := range recs {
			recs[i] = r.WithoutData()
		}
	}
	err := l.ingest(recs)
	if errs.KindOf(err) == errs.NoSpace {
		l.eviction.request(err)
	} else if err != nil {
		l.loop.Fail(err)
	}
	return err == nil
}

// onTruncate handles a local suffix that the source lacks. If the order has continued without it,
// the node stops for truncation at once. If the source's log merely ends there, the proposed view
// may yet fail, and a node with the same suffix may return. This node then takes part as if its log
// were truncated, and stops only when that view is decided.
func (l *logFetcher) onTruncate(from ids.NodeID, m wire.FetchResp) error {
	f := l.active
	o := l.order
	if l.protectsLandmark(from, m.Common) {
		return nil
	}
	if durable := ids.Version(o.durable.Load()); m.Common >= o.last || m.Common < durable {
		return errs.New(errs.Corrupt, "cannot truncate after %v: the log ends at %v and is durable everywhere up to %v",
			m.Common, o.last, durable)
	}
	common, err := l.hashes.UpTo(m.Common, o.lastPrefix())
	switch {
	case err != nil: // the fetch after the truncation compares the logs
		l.loop.Restart(&TruncateError{After: m.Common})
		return nil
	case common.Version != m.Common || m.Hash != 0 && m.Hash != common.Hash:
		l.searchTail(f, from)
		return nil
	case common.Time < o.durablePosition().Time: // the suffix was persisted by all members of a view
		l.onDiverged(from, m.Common)
		return nil
	case f.catchUp || m.Status != wire.FetchSourceEnds:
		l.loop.Restart(&TruncateError{After: m.Common})
		return nil
	}
	l.truncation = &common
	f.hasAll = true
	l.proceed(f)
	return nil
}

// finishIfDurable is called after a sync. It ends and returns the active fetch if that is complete,
// durable (G9) and needs no further round. Otherwise it returns nil.
func (l *logFetcher) finishIfDurable() *fetch {
	f := l.active
	if f == nil || !f.complete {
		return nil
	}
	if l.syncer.durable < f.end {
		l.syncer.request()
		return nil
	}
	if f.catchUp && l.demoter.onProbation() {
		l.demoter.detector.OnCaughtUp(f.roundStart)
		f.rounds = 0
		f.resting = true
		return nil
	}
	if now := l.cfg.Monotonic(); f.catchUp && now-f.roundStart > caughtUpWithin && f.rounds < maxCatchUpRounds {
		l.nextRound(f)
		return nil
	}
	l.active = nil
	return f
}

func (l *logFetcher) nextRound(f *fetch) {
	f.rounds++
	f.roundStart = l.cfg.Monotonic()
	f.hasAll = false
	f.complete = false
	f.resting = false
	l.request()
}
