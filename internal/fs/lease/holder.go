package lease

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"dfs/internal/fs/outbox/batch"
	"dfs/internal/fs/prefetch"
	"dfs/internal/fs/recall"
	"dfs/internal/fs/rights"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
	"dfs/shards/router"
)

// Config configures a Holder. Router, Self, Shards and Monotonic are required.
type Config struct {
	Router *router.Router
	Self   namespace.Holder // with the incarnation of Router
	Shards int              // number of data shards
	// Disabled keeps the mount from taking leases and rights. The mount still recalls those of
	// other mounts.
	Disabled bool
	// Physical is the clock that gives queued calls their times. Only a Delegate needs it.
	Physical func() hlc.Timestamp
	// Monotonic must go on while the machine is suspended; see package recall.
	Monotonic func() time.Duration
	Logger    *slog.Logger     // may be nil
	Scheduler *tasks.Scheduler // nil for the Go runtime
}

// An Observer keeps a cache above the router, such as the kernel's, within the leases.
type Observer struct {
	// Granted is called before new leases take effect. A lease does not cover a row that was read
	// before the grant, so the Observer must not cache the replies that are under way. Granted must
	// not block.
	Granted func()
	// Recalled returns once the cache no longer relies on the claims. It may block briefly.
	Recalled func([]namespace.Claim)
}

// Stats describes the leases of one mount.
type Stats struct {
	Leases, Intents int    // directories with a lease, and with an intent, at present
	Recalls         uint64 // recalls that this mount has answered
	Revocations     uint64 // waits of this mount for a holder that did not answer
	Exclusive       int    // directories with an exclusive lease now
	FetchedAhead    int    // bytes that count towards the limit for small files at present
	FetchedBytes    uint64 // bytes of small files that have been asked for ahead of their reads
}

// A Holder has the leases and intents of one node or client. It is safe for concurrent use, and its goroutines end
// soon after its router has stopped.
type Holder struct {
	cfg    Config
	router *router.Router
	tasks  *tasks.Scheduler
	jobs   recall.Jobs

	sharer   *rights.Sharer
	prefetch *prefetch.Prefetcher
	queue    *batch.Queue // stays empty without a Delegate
	sender   Sender       // nil without a Delegate

	mu       sync.Mutex // not held while blocking, or around calls that take a lock of the router
	changed  tasks.Signal
	observer Observer
	stats    Stats

	leases       map[ids.Ino]*lease
	term         recall.Term
	busy         bool          // a goroutine is in exclusively
	taking       bool          // a goroutine is in takeOnce
	refusedUntil time.Duration // the mount asks for no lease before this time
	contentions  map[ids.Ino]*contention
	denied       []namespace.Claim // what the latest survey that met a conflict has not got
	paths        []namespace.Claim // the claims that Want has collected
	pathsAfter   time.Duration     // takePaths asks for no lease before this time

	recalled []ids.Ino // directories that were recalled since the last use of any lease, up to idleRecalls

	intents map[ids.Ino]*intent

	delegation   *delegation // may be nil, but not while anything is queued
	acquiring    bool
	acquireAfter time.Duration // the mount submits no Acquire before this time
	guessAfter   time.Duration // no Acquire has Likely directories before this time, since others want them
	grants       uint64        // changes whenever the delegation gets a grant, or ends

	reviewer, answerer, sweeper, pathTaker recall.Job
	renewalDue                             bool
}

// A lease is what the mount may use of one directory.
type lease struct {
	parts    namespace.Parts
	unsynced namespace.Parts // the parts whose grant is not durable yet; see takeOnce
	granted  hlc.Timestamp
	// mark is the router's position just after the grant of Contents. All writes of other mounts
	// were ordered before the grant, but the router's cache may not have heard of them. So the
	// cached rows of a data shard count only once the router has read that shard after mark.
	mark router.Mark
	used time.Duration
}

// New returns a Holder. The caller must pass the router's events to OnApply.
func New(cfg Config) *Holder {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	h := &Holder{
		cfg: cfg, router: cfg.Router, tasks: cfg.Scheduler, queue: batch.NewQueue(),
		observer: Observer{Granted: func() {}, Recalled: func([]namespace.Claim) {}},
		leases:   map[ids.Ino]*lease{}, contentions: map[ids.Ino]*contention{}, intents: map[ids.Ino]*intent{},
	}
	h.reviewer.Run = h.review
	h.answerer.Run = h.answerAsk
	h.sweeper.Run = h.sweep
	h.pathTaker.Run = h.takePaths
	h.jobs = recall.Jobs{Mu: &h.mu, Router: cfg.Router, Scheduler: cfg.Scheduler}
	h.prefetch = prefetch.New(prefetch.Config{
		Router: cfg.Router, Leases: prefetchLeases{h}, Shards: cfg.Shards, Monotonic: cfg.Monotonic,
		Scheduler: cfg.Scheduler,
	})
	h.sharer = rights.New(rights.Config{
		Router: cfg.Router, Self: cfg.Self, Disabled: cfg.Disabled, Monotonic: cfg.Monotonic, Logger: cfg.Logger,
		Scheduler: cfg.Scheduler, IsQueued: h.isQueued, AwaitCreated: h.awaitCreated, FilesAhead: h.prefetch.FilesAhead,
	})
	return h
}

// Sharer returns the mount's rights to the contents of files.
func (h *Holder) Sharer() *rights.Sharer { return h.sharer }

// Observe replaces the Observer.
func (h *Holder) Observe(o Observer) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.observer = o
}

// Stats returns the current statistics.
func (h *Holder) Stats() Stats {
	shared := h.sharer.Stats()
	kept, fetched := h.prefetch.Stats()
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.stats
	s.Leases = len(h.leases)
	s.Intents = len(h.intents)
	s.Recalls += shared.Recalls
	s.Revocations += shared.Revocations
	s.FetchedAhead = kept
	s.FetchedBytes = fetched
	if h.delegation != nil {
		s.Exclusive = len(h.delegation.dirs)
	}
	return s
}

// OnApply must be called from group.Observer.Applied. It is how the mount hears of recalls. A nil
// op means that anything in the subgroup may have changed. OnApply does not block.
func (h *Holder) OnApply(sub ids.Subgroup, origin ids.NodeID, _ hlc.Timestamp, op []byte) {
	if sub == ids.Namespace && (op == nil || origin != h.cfg.Self.Node && namespace.IsLeaseOp(op)) {
		h.mu.Lock()
		h.jobs.StartLocked(&h.reviewer)
		h.mu.Unlock()
		h.sharer.OnLeaseOp()
	}
}

// renewBelow is the rest of the term at which the use of a lease starts a renewal.
const renewBelow = namespace.LeaseTerm / 2

// Remaining returns for how much longer a lease covers one part of a directory, or 0 (LE1, LE2).
// For Contents, c.For must be the file, and the file's shard must be remote. Remaining does not
// block.
//
// A lease only keeps other mounts out. While an operation of this mount is in flight, the cached
// rows may lack that operation, so Remaining returns 0 then too.
func (h *Holder) Remaining(c namespace.Claim) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	var mark router.Mark
	d := h.delegation
	l := h.leases[c.Dir]
	switch {
	case d.has(c.Dir) && !d.ending:
		mark = d.dirs[c.Dir]
		if c.Parts != namespace.Contents && h.isDraftCurrent() && h.router.Err() == nil {
			return h.termLocked()
		}
	case l != nil && l.parts&^l.unsynced&c.Parts != 0:
		mark = l.mark
		l.used = max(l.used, h.cfg.Monotonic())
		h.recalled = nil
	default:
		return 0
	}
	left := h.termLocked()
	sub := ids.Namespace
	if c.Parts == namespace.Contents {
		sub = ids.ShardOf(c.For, h.cfg.Shards)
		if !h.queue.Creates(c.For) && !h.router.HasReadSince(sub, mark) {
			return 0
		}
	}
	if !h.router.IsSettled(sub) {
		return 0
	}
	return left
}

// termLocked returns the rest of the term, and starts a renewal in time.
func (h *Holder) termLocked() time.Duration {
	left := h.term.Left(h.cfg.Monotonic())
	if left < renewBelow && !h.renewalDue {
		h.renewalDue = true
		h.jobs.StartLocked(&h.reviewer)
	}
	return left
}

// ReturnAll gives up all leases, and the intents and rights that are not in use. A mount calls it
// before it stops, or else the next writer would wait 1.2 s for an answer. The caller must call
// Drain first. The Holder stays usable.
func (h *Holder) ReturnAll(ctx context.Context) error {
	if err := cmp.Or(h.returnIdleDelegation(ctx, 0), h.returnIdleLeases(ctx, 0), h.sharer.ReturnAll(ctx)); err != nil {
		return err
	}
	return h.returnIntents(ctx, false, func(*intent) bool { return true })
}

const (
	// The mount returns what it has not used for these times. An unused lease costs the next writer
	// a recall. An unused intent costs the next reader a few round trips, and if the intent's mount
	// dies, the reader cannot get its lease. So intents go much sooner.
	leaseIdleTime  = time.Minute
	intentIdleTime = 5 * time.Second

	sweepInterval = time.Second
	retryInterval = recall.RetryInterval
)

// sweep returns the leases and intents that have not been used for a while. Near
// namespace.MaxLeases it keeps only the leases of the last term, to make room for new leases. The
// job starts itself again for as long as the mount holds anything.
func (h *Holder) sweep(ctx context.Context) error {
	_ = h.tasks.Sleep(ctx, sweepInterval)
	idle := leaseIdleTime
	now := h.cfg.Monotonic()
	h.mu.Lock()
	if held := len(h.leases) + len(h.intents); held > 0 || h.delegation != nil {
		h.jobs.StartLocked(&h.sweeper)
		if held > namespace.MaxLeases*3/4 {
			idle = namespace.LeaseTerm
		}
	}
	h.mu.Unlock()
	if err := cmp.Or(h.returnIdleDelegation(ctx, delegationIdleTime), h.returnIdleLeases(ctx, idle)); err != nil {
		return err
	}
	return h.returnIntents(ctx, false, func(i *intent) bool { return now >= max(i.used+intentIdleTime, i.keepUntil) })
}
