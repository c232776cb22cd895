package outbox

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"dfs/internal/fs/lease"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/router"
)

// Config configures an Outbox. Router and Stripes are required.
type Config struct {
	Router  *router.Router
	Stripes *stripe.Writer
	// Lane takes the place of the router's foreground lane in tests.
	Lane Lane

	// Leases turns write-back on. It requires Physical.
	Leases *lease.Holder
	// Physical, unless it is nil, gives queued calls and buffered writes their times.
	Physical func() hlc.Timestamp
	// StillAlone is rights.Sharer.StillAlone. It may be nil if no write has an AloneUntil.
	StillAlone func(aloneUntil, now hlc.Timestamp) bool
	// IsSpaceScarce reports whether the disks may soon be full. It must not block, and may be nil.
	IsSpaceScarce func() bool

	Logger    *slog.Logger     // may be nil
	Scheduler *tasks.Scheduler // nil for the Go runtime
}

// A Lane is a router.Lane.
type Lane interface {
	Submit(ctx context.Context, sub ids.Subgroup, op, data []byte, opts router.SubmitOptions) (*router.Call, error)
	AwaitGroup(ctx context.Context, sub ids.Subgroup) error
	TimedOut() error
}

// An Outbox orders the changes of one mount. It is safe for concurrent use, and its goroutines end
// soon after its router has stopped.
type Outbox struct {
	cfg       Config
	router    *router.Router
	lane      Lane
	tasks     *tasks.Scheduler
	writeBack *WriteBack
	epoch     time.Duration // see now

	mu      sync.Mutex
	changed tasks.Signal
	list    []*entry // the entries that are not delivered, in the order of their replies
	sent    int      // length of the prefix of list whose entries are in the phase sent
	last    uint64   // the number of the latest entry

	sending   bool // a goroutine is passing list[sent] to the lane, or waiting for a flight or a round
	hasSender bool // send is running
	lingering bool // linger is running

	failures uint64 // of buffered writes
	unpaid   int    // bytes that have been merged since the latest new entry; see throttle
	room     room
	turns    turns
	closes   closeReports
}

// New returns an empty Outbox.
func New(cfg Config) *Outbox {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	o := &Outbox{cfg: cfg, router: cfg.Router, lane: cfg.Lane, tasks: cfg.Scheduler}
	if o.lane == nil {
		o.lane = cfg.Router.Foreground()
	}
	o.epoch = o.tasks.Now() - 1
	o.writeBack = newWriteBack(o)
	return o
}

// WriteBack returns the stage that queues the changes of bursts.
func (o *Outbox) WriteBack() *WriteBack { return o.writeBack }

// now returns the time since the Outbox was made. It is positive, so 0 can stand for "never".
func (o *Outbox) now() time.Duration { return o.tasks.Now() - o.epoch }

func (o *Outbox) shardOf(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, o.router.DataShards()) }

// tailLocked returns the entry at the end of the list if that entry is open, and otherwise nil.
func (o *Outbox) tailLocked() *entry {
	if n := len(o.list); n > 0 && o.list[n-1].phase == open {
		return o.list[n-1]
	}
	return nil
}

// closeTailLocked ends the open entry, if there is one, so that it can be sent or followed. It may
// release the mutex, and another entry may be open afterwards. caller is as for sealLocked.
func (o *Outbox) closeTailLocked(ctx context.Context, caller uint32) {
	switch tail := o.tailLocked(); {
	case tail == nil:
	case tail.batch == nil:
		o.endMergingLocked(tail)
	default:
		o.writeBack.sealLocked(ctx, tail, caller)
	}
}

// appendLocked gives an entry its place in the order. No entry may be open.
func (o *Outbox) appendLocked(e *entry) {
	o.last++
	e.outbox = o
	e.number = o.last
	e.began = o.now()
	o.list = append(o.list, e)
}

// removeLocked takes an entry out of the list.
func (o *Outbox) removeLocked(e *entry) {
	i := slices.Index(o.list, e)
	o.list = slices.Delete(o.list, i, i+1)
	if i < o.sent {
		o.sent--
	}
	if e.batch == nil {
		o.room.bytes -= e.bytes
		e.write.File.bytes -= e.bytes
	}
	if e.hasTurn {
		o.turns.end(o.now())
	}
	o.setPhaseLocked(e, done)
}

// collectLocked finishes the sent entries that have their results.
//
// A callback for each result would cost a goroutine on a client. So results are collected by
// whoever needs them, at the latest by the Ledger's next sweep.
func (o *Outbox) collectLocked() {
	for o.sent > 0 && o.list[0].call.Ready() {
		e := o.list[0]
		result, err := e.call.Wait(context.Background())
		o.finishLocked(e, result, err)
	}
}

// lastLocked returns the newest entry up to a number that matches, or nil.
func (o *Outbox) lastLocked(upTo uint64, match func(*entry) bool) *entry {
	for _, e := range slices.Backward(o.list) {
		if e.number <= upTo && match(e) {
			return e
		}
	}
	return nil
}

func anyEntry(*entry) bool { return true }

// hasPassedLocked reports whether an operation that enters the lane now takes effect after the
// entries up to a number.
func (o *Outbox) hasPassedLocked(upTo uint64) bool {
	return o.sent == len(o.list) || o.list[o.sent].number > upTo
}

// tryPassLocked is like passLocked, but reports false instead of blocking.
func (o *Outbox) tryPassLocked(upTo uint64) bool {
	if tail := o.tailLocked(); tail != nil && tail.number <= upTo && tail.batch == nil {
		o.endMergingLocked(tail)
	}
	return o.hasPassedLocked(upTo)
}

// passLocked hurries the entries up to a number, and waits until hasPassedLocked holds. It fails
// like awaitLocked.
func (o *Outbox) passLocked(ctx context.Context, upTo uint64) error {
	if o.tryPassLocked(upTo) {
		return nil
	}
	o.writeBack.hurryLocked(upTo)
	return o.awaitLocked(ctx, 0, func() bool { return o.hasPassedLocked(upTo) })
}

// deliverLocked waits until the entries up to a number that match are delivered or have failed. It
// fails only if ctx ends.
func (o *Outbox) deliverLocked(ctx context.Context, upTo uint64, match func(*entry) bool) (err error) {
	for err == nil {
		o.collectLocked()
		e := o.lastLocked(upTo, match)
		switch {
		case e == nil:
			return nil
		case e.phase == open && e.batch == nil:
			o.endMergingLocked(e)
		case e.phase == sent: // one wakeup, however many entries precede e
			tasks.Unlocked(&o.mu, func() { err = awaitCall(ctx, e.call) })
		default:
			err = o.waitLocked(ctx, 0)
		}
	}
	return err
}

// awaitCall waits for a call, and ignores its result. It fails only if ctx ends.
func awaitCall(ctx context.Context, call *router.Call) error {
	return index.NewScope(ctx).Wait(func(ctx context.Context) error {
		_, _ = call.Wait(ctx)
		if !call.Ready() && ctx.Err() != nil {
			return tasks.Interrupted(ctx)
		}
		return nil
	})
}

// afterDelivery is the form of deliverLocked that does not block. It calls fn as router.Call.Then
// does, and hurries nothing.
func (o *Outbox) afterDelivery(upTo uint64, match func(*entry) bool, fn func()) {
	again := func() { o.afterDelivery(upTo, match, fn) }
	o.mu.Lock()
	o.collectLocked()
	switch e := o.lastLocked(upTo, match); {
	case e == nil:
		o.mu.Unlock()
		fn()
	case e.phase == sent:
		o.mu.Unlock()
		e.call.Then(again)
	default:
		e.watchers = append(e.watchers, again)
		o.mu.Unlock()
	}
}

// pollInterval is how often a wait looks for a group that has exceeded router.Config.Timeout.
const pollInterval = 100 * time.Millisecond

// waitLocked releases the mutex until the list may have changed, or for at most timeout unless that
// is 0. It fails only if ctx ends.
func (o *Outbox) waitLocked(ctx context.Context, timeout time.Duration) (err error) {
	changed := o.changed.Next()
	var answered <-chan struct{}
	if o.sent > 0 {
		answered = o.list[0].call.Done()
	}
	tasks.Unlocked(&o.mu, func() {
		err = index.NewScope(ctx).Wait(func(ctx context.Context) error {
			if answered != nil {
				o.router.Publish()
			}
			if !o.tasks.Select(ctx, timeout, changed, answered, nil) && ctx.Err() != nil {
				return tasks.Interrupted(ctx)
			}
			return nil
		})
	})
	o.collectLocked()
	return err
}

// awaitLocked waits until cond holds or timeout has passed; a timeout of 0 is none. It fails if ctx
// ends, and like checkLocked.
func (o *Outbox) awaitLocked(ctx context.Context, timeout time.Duration, cond func() bool) error {
	o.collectLocked()
	for began := o.now(); !cond(); {
		slice := pollInterval
		if timeout > 0 {
			slice = min(slice, began+timeout-o.now())
			if slice <= 0 {
				break
			}
		}
		if err := o.waitLocked(ctx, slice); err != nil {
			return err
		}
		if cond() {
			break
		}
		if err := o.checkLocked(); err != nil {
			return err
		}
	}
	return nil
}

// checkLocked fails like router.Lane.Submit if the router has stopped, or if calls should no longer
// wait for the group on which the list is stuck. It releases the mutex.
func (o *Outbox) checkLocked() (err error) {
	sub := o.writeBack.waitsFor
	tasks.Unlocked(&o.mu, func() {
		_, down := o.router.Outage(sub)
		err = cmp.Or(o.router.Err(), down, o.lane.TimedOut())
	})
	return err
}

// Pass returns once an operation that enters the foreground lane would take effect after all present
// entries. It fails if ctx ends, and like router.Lane.Submit.
func (o *Outbox) Pass(ctx context.Context) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.passLocked(ctx, o.last)
}

// Deliver returns once the present entries are delivered or have failed. It fails only if ctx ends.
func (o *Outbox) Deliver(ctx context.Context) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.writeBack.hurryLocked(o.last)
	return o.deliverLocked(ctx, o.last, anyEntry)
}

// Sync is router.Router.Sync, and also covers the present entries. When Sync has succeeded, each of
// those is durable, or its Write.Delivered has reported the failure.
func (o *Outbox) Sync(ctx context.Context, subs ...ids.Subgroup) (err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	upTo := o.last
	if o.turns.join() {
		defer func() { o.turns.end(o.now()) }()
	}
	if err := o.passLocked(ctx, upTo); err != nil {
		return err
	}
	tasks.Unlocked(&o.mu, func() {
		o.cfg.Stripes.EndRuns(subs)
		err = o.router.Sync(ctx, subs...)
	})
	if err != nil {
		return err
	}
	return o.deliverLocked(ctx, upTo, anyEntry) // during a view change, the sync can finish first
}

// SyncThen is the form of Sync that does not block. It calls fn with the result, as router.Call.Then
// does, and returns false if the caller must use Sync instead.
func (o *Outbox) SyncThen(fn func(error), subs ...ids.Subgroup) bool {
	o.mu.Lock()
	upTo := o.last
	passed := o.tryPassLocked(upTo) && o.turns.calls == 0
	o.mu.Unlock()
	if !passed {
		return false
	}
	o.cfg.Stripes.EndRuns(subs)
	return o.router.SyncThen(func(err error) {
		if err != nil {
			fn(err)
			return
		}
		o.afterDelivery(upTo, anyEntry, func() { fn(nil) })
	}, subs...)
}

// Checkpoint is router.Router.Checkpoint, and also covers the present entries (OX4). Unlike Sync, it
// hurries nothing.
func (o *Outbox) Checkpoint() (isDurable func() bool) {
	o.mu.Lock()
	upTo := o.last
	o.mu.Unlock()
	var isSentDurable func() bool
	return func() bool {
		if isSentDurable == nil {
			if !o.isDelivered(upTo) {
				return false
			}
			isSentDurable = o.router.Checkpoint()
		}
		return isSentDurable()
	}
}

// isDelivered reports whether all entries up to a number have left the list.
func (o *Outbox) isDelivered(upTo uint64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.collectLocked()
	return len(o.list) == 0 || o.list[0].number > upTo
}
