package object

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
)

// Defaults of Options.
const (
	DefaultHistory         = 24 * time.Hour
	DefaultHistoryBytes    = 1 << 30
	DefaultVolatileHistory = 16 << 20 // HistoryBytes of a volatile object
	DefaultSnapshotBytes   = 32 << 20
	DefaultCheckInterval   = 10 * time.Second
	DefaultHangTimeout     = 10 * time.Second
)

// These bound the wait for a Leave. If it is lost, the end of the session has the same effect.
const (
	leaveTimeout   = 2 * time.Second
	closingTimeout = 200 * time.Millisecond // if the session is about to end, perhaps without a quorum
)

// Options are the parameters of Open; see replicated.Options.
type Options struct {
	Shards   int
	Replicas int
	Volatile bool
	Client   bool

	History       time.Duration
	HistoryBytes  int64
	SnapshotBytes int64
	CheckInterval time.Duration
	HangTimeout   time.Duration
	Logger        *slog.Logger // by default that of the node

	// The callbacks run one at a time on a goroutine of the object, and may block.
	OnView     func(*View)
	OnDelivery func(Delivery)
}

func (o *Options) check() error {
	switch {
	case o.Shards < 0 || o.Shards > MaxShards:
		return errs.New(errs.Invalid, "the number of shards must be from 1 to %d, not %d", MaxShards, o.Shards)
	case o.Replicas < AllHosts || o.Replicas > streams.MaxMembers:
		return errs.New(errs.Invalid, "the number of replicas must be from 1 to %d, not %d", streams.MaxMembers, o.Replicas)
	case o.History < 0 || o.HistoryBytes < 0 || o.SnapshotBytes < 0:
		return errs.New(errs.Invalid, "the limits of history and snapshots must not be negative")
	case o.CheckInterval != 0 && o.CheckInterval < time.Millisecond,
		o.HangTimeout != 0 && o.HangTimeout < time.Millisecond:
		return errs.New(errs.Invalid, "the check interval and the hang timeout must be at least a millisecond")
	case o.Client && o.OnDelivery != nil:
		return errs.New(errs.Invalid, "a client has no replicas, so its triggers would never run; watch its shards")
	}
	return nil
}

// A Delivery is an update that a local replica has executed.
type Delivery struct {
	Stamp
	Method Method
	Arg    []byte
	Reply  Reply
	Leader bool // the replica was the first ready member of the shard
}

// An Object is a program's handle on a replicated object. It is safe for concurrent use.
type Object struct {
	node    *Node
	sched   *tasks.Scheduler
	log     *slog.Logger
	typ     *Type
	name    string
	spec    spec
	created hlc.Timestamp // of its last stream, which tells it from a later object with its name
	options Options
	shards  []*Shard

	ctx       context.Context // ends with the reason why the object is unusable
	fail      context.CancelCauseFunc
	group     tasks.Group
	callbacks callbacks
	view      atomic.Pointer[View] // the latest one; nil before the first
	hosted    atomic.Pointer[View] // the latest one with a host
	hung      atomic.Bool          // one of the replicas is

	mu      sync.Mutex
	changed tasks.Signal     // the view, a replica's readiness or members, or ctx
	self    streams.MemberID // as which this program has last joined the roster
	epoch   uint64           // of the roster
	warning string           // see warn

	divergences int // see hostInfo
	conflict    hlc.Timestamp
}

func newObject(n *Node, typ *Type, name string, s spec, created hlc.Timestamp, options Options) *Object {
	if s.Volatile {
		options.HistoryBytes = cmp.Or(options.HistoryBytes, DefaultVolatileHistory)
	}
	options.History = cmp.Or(options.History, DefaultHistory)
	options.HistoryBytes = cmp.Or(options.HistoryBytes, DefaultHistoryBytes)
	options.SnapshotBytes = cmp.Or(options.SnapshotBytes, min(DefaultSnapshotBytes, options.HistoryBytes/2))
	options.CheckInterval = cmp.Or(options.CheckInterval, DefaultCheckInterval)
	options.HangTimeout = cmp.Or(options.HangTimeout, DefaultHangTimeout)
	o := &Object{
		node: n, sched: n.sched, typ: typ, name: name, spec: s,
		log:     cmp.Or(options.Logger, n.cfg.Logger).With("object", name),
		created: created, options: options, group: tasks.Group{Scheduler: n.sched},
	}
	o.ctx, o.fail = context.WithCancelCause(context.Background())
	for i := range s.Shards {
		o.shards = append(o.shards, &Shard{object: o, index: i, id: streamOf(name, i)})
	}
	return o
}

func (o *Object) start() {
	if o.options.OnView != nil || o.options.OnDelivery != nil {
		o.sched.Go(func() { o.callbacks.run(o.ctx, o.sched) }) // not waited for: a callback may call Close
	}
	o.group.Go(o.followRoster)
	if !o.options.Client {
		o.group.Go(o.watchReplicas)
		o.group.Go(o.watchPeers)
	}
	o.group.Go(func() {
		_ = o.sched.Wait(context.Background(), o.ctx.Done()) // cannot fail
		if err := o.Err(); err != client.ErrClosed {
			o.log.Error("the object has failed", "err", err)
		}
		for _, s := range o.shards {
			s.closeSender()
		}
		o.notify()
	})
}

// Close stops the replicas and fails unfinished calls with client.ErrClosed. It is idempotent.
func (o *Object) Close() {
	o.fail(client.ErrClosed)
	o.group.Wait()
	o.node.forget(o)
}

// Err returns why the object is unusable in this program, or nil.
func (o *Object) Err() error { return context.Cause(o.ctx) }

// Done returns a channel that is closed when Err is set.
func (o *Object) Done() <-chan struct{} { return o.ctx.Done() }

// Shards returns the shards. The caller must not modify the result.
func (o *Object) Shards() []*Shard { return o.shards }

// View returns the latest view of the roster.
func (o *Object) View() *View { return o.view.Load() }

// notify reacts to a change in a replica or in the view.
func (o *Object) notify() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.changed.Broadcast()
	v := o.view.Load()
	if o.Err() != nil || v == nil || !slices.Contains(v.Hosts, o.self) {
		return // a host that was evicted keeps its replicas until it is back
	}
	for i, s := range o.shards {
		switch r, wanted := s.replica.Load(), slices.Contains(v.Shards[i], o.self); {
		case r == nil && wanted:
			o.startReplicaLocked(s)
		case r != nil && !wanted && !r.retiring && r.sees(v.Shards[i]): // OB4
			r.retiring = true
			o.group.Go(r.retire)
		}
	}
}

func (o *Object) startReplicaLocked(s *Shard) {
	r := newReplica(s)
	s.replica.Store(r)
	o.group.Go(func() {
		if err := r.run(); err != nil {
			o.fail(err)
		}
		s.replica.Store(nil)
		o.notify()
	})
}

// await blocks until cond holds. It fails if ctx ends or the object does.
func (o *Object) await(ctx context.Context, cond func() bool) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return cmp.Or(o.sched.Until(ctx, &o.mu, &o.changed, func() bool { return o.Err() != nil || cond() }), o.Err())
}

func (o *Object) awaitReady(ctx context.Context) error {
	return o.await(ctx, func() bool {
		v := o.view.Load()
		if v == nil || o.options.Client {
			return v != nil
		}
		for i, s := range o.shards {
			if r := s.replica.Load(); slices.Contains(v.Shards[i], o.self) && (r == nil || !r.isReady()) {
				return false
			}
		}
		return slices.Contains(v.Hosts, o.self)
	})
}

// bound returns a context that also ends with the object, and a function that releases it and
// returns the error to report in place of err.
func (o *Object) bound(ctx context.Context) (context.Context, func(err error) error) {
	ctx, cancel := context.WithCancel(ctx)
	stop := func() bool { return true }
	if o.sched == nil {
		stop = context.AfterFunc(o.ctx, cancel)
	} else {
		o.sched.Go(func() {
			_ = o.sched.Wait(ctx, o.ctx.Done()) // either ends the wait
			cancel()
		})
	}
	return ctx, func(err error) error {
		stop()
		cancel()
		return o.explain(err)
	}
}

// explain replaces an error that the end of the object has caused with the reason for that.
func (o *Object) explain(err error) error {
	if kind := errs.KindOf(err); kind == errs.Interrupted || kind == errs.Unavailable {
		return cmp.Or(o.Err(), err)
	}
	return err
}

// maxWarning is the most bytes of a warning in a host's Info.
const maxWarning = 200

// warn has dfs status show a problem of this host, until it closes the object or has another.
func (o *Object) warn(format string, args ...any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.warning = fmt.Sprintf(format, args...)
	o.warning = o.warning[:min(len(o.warning), maxWarning)]
}

// callbacks is the queue of calls to the application. It has no bound, because a callback may wait
// for an update, and a replica must not in turn wait for it.
type callbacks struct {
	mu      sync.Mutex
	pending []func()
	added   tasks.Signal
}

func (c *callbacks) add(fn func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending = append(c.pending, fn)
	c.added.Broadcast()
}

func (c *callbacks) run(ctx context.Context, sched *tasks.Scheduler) {
	for {
		c.mu.Lock()
		err := sched.Until(ctx, &c.mu, &c.added, func() bool { return len(c.pending) > 0 })
		batch := c.pending
		c.pending = nil
		c.mu.Unlock()
		for i := 0; i < len(batch) && ctx.Err() == nil; i++ {
			batch[i]()
			batch[i] = nil
		}
		if err != nil || ctx.Err() != nil {
			return
		}
	}
}
