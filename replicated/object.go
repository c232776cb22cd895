package replicated

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"runtime/debug"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/lograte"
	"dfs/internal/streams"
	"dfs/internal/streams/object"
	"dfs/internal/streams/session"
)

// A Node is a program's access to a cluster. It is safe for concurrent use.
type Node struct {
	objects *object.Node
	log     *slog.Logger
	stop    func() error // stops an embedded node, once

	id   int
	dir  string          // the node's data directory; empty after Dial
	life context.Context // ends with Err as its cause
	end  context.CancelCauseFunc
}

func newNode(dial session.Dialer, log *slog.Logger, stop func() error) *Node {
	log = cmp.Or(lograte.Limit(log), slog.New(slog.DiscardHandler))
	n := &Node{objects: object.New(object.Config{Dial: dial, Logger: log}), log: log, stop: sync.OnceValue(stop)}
	n.life, n.end = context.WithCancelCause(context.Background())
	return n
}

// Close closes the open objects, and stops the node if it is embedded. It is idempotent.
func (n *Node) Close() error {
	defer n.end(ErrClosed)
	n.objects.Close()
	return n.stop()
}

// Host returns the present identity of this program, and waits while its node is down.
func (n *Node) Host(ctx context.Context) (Host, error) {
	id, err := n.objects.Self(ctx)
	return Host{id}, callError(ctx, "host", err)
}

// AllHosts is the value of [Options.Replicas] that puts every shard on every host.
const AllHosts = object.AllHosts

// Options are the parameters of [Open]. The zero value opens a persistent object as a host.
type Options struct {
	// Shards is the number of shards, at most 1024. Replicas is the number of hosts that execute each
	// shard, or AllHosts. Both are fixed when the object is created, by default as 1 and 3, and need
	// not be given afterwards. The cluster stores a shard's log as many times as a file's data.
	Shards, Replicas int
	// Volatile keeps the object out of the logs, and its history in the memory of the replicas. A shard
	// lasts as long as one of its replicas does and misses no update, and then starts empty. A failure
	// of all nodes can make them miss one. All hosts must agree on it.
	Volatile bool
	// Client opens an existing object without hosting it. The program then has no replicas, and
	// uses [Shard.Watch] in place of Triggers. It is required after [Dial].
	Client bool

	// History is how long past states stay readable; default 24 hours. HistoryBytes limits the updates
	// and snapshots that each shard keeps for that; default 1 GiB. A volatile shard has only the second
	// limit, default 16 MiB. History is discarded a snapshot at a time, and never since the last one.
	History      time.Duration
	HistoryBytes int64
	// SnapshotBytes is the size of the updates after which a shard takes a snapshot, or the size of
	// the last snapshot if that is larger. It bounds the replay for a query of the past and after a
	// restart. The default is 32 MiB, or half of HistoryBytes if that is less.
	SnapshotBytes int64

	// CheckInterval is how often the replicas of a shard compare digests of their states, if it has
	// had updates; default 10 seconds. They wait at least 50 times as long as a digest takes.
	CheckInterval time.Duration
	// HangTimeout is how long a host may be stopped, or one of its replicas may wait for a single
	// method, before other hosts replace it; default 10 seconds. It joins again when it continues.
	// A query may take six times as long.
	HangTimeout time.Duration
	// Logger receives the log of the object, such as divergences and panics. The default is the
	// node's, and a node from [Connect] has none.
	Logger *slog.Logger

	// OnView is called with the first view and with later ones, in order.
	//
	// It and the triggers run one at a time on a goroutine of the object, possibly before Open returns.
	// They may block and call objects. Meanwhile the replicas continue, and further calls queue up in
	// memory. A panic in one is logged.
	OnView   func(View)
	Triggers []Trigger
}

// A Host identifies a program that hosts objects. It changes when the program or its node restarts.
// Hosts are comparable.
type Host struct{ id streams.MemberID }

// Node returns the ID of the host's node.
func (h Host) Node() int { return int(h.id.Node) }

// String formats h as NODE.INCARNATION.SESSION.
func (h Host) String() string { return h.id.String() }

func hostsOf(members []streams.MemberID) []Host {
	hosts := make([]Host, len(members))
	for i, m := range members {
		hosts[i] = Host{m}
	}
	return hosts
}

// A View lists the hosts of an object and assigns the shards to them. All programs that see a view
// with the same time see the same contents.
type View struct {
	Number uint64 // increases with each change
	Time   time.Time
	Hosts  []Host // in the order in which they joined
	// Shards is the shard map: the hosts of each shard. A new one may still be loading the state, and
	// until it is ready the one that it replaces continues.
	Shards [][]Host
}

func newView(v *object.View) View {
	view := View{Number: v.Number, Time: timeOf(v.Time), Hosts: hostsOf(v.Hosts)}
	for _, members := range v.Shards {
		view.Shards = append(view.Shards, hostsOf(members))
	}
	return view
}

// An Object is a program's handle on a replicated object. It is safe for concurrent use.
type Object[T any] struct {
	typ    *Type[T]
	object *object.Object
}

// Open opens the object with a name, which has the form of a type's name. A host creates the object
// if it does not exist, and waits until its own replicas have loaded their state. Open waits while
// the cluster has no quorum. ctx limits only the call.
//
// It fails with [ErrInvalid] for a mistake in t or the options, [ErrMismatch] if the object has another
// type or layout, [ErrNotFound] if a client finds no object, [ErrBusy] if n has it open already or
// it is half deleted, [ErrLost] if its data may have been given up, and [ErrUnknownMethod]
// if its log or snapshot has an update or a field that t lacks, or is of a later version.
func Open[T any](ctx context.Context, n *Node, t *Type[T], name string, options Options) (_ *Object[T], err error) {
	defer func() { err = callError(ctx, "open "+name, err) }()
	if n.dir == "" && !options.Client {
		return nil, errRemote("host an object; set Options.Client")
	}
	code, err := t.freeze()
	if err != nil {
		return nil, err
	}
	inner := object.Options{
		Shards: options.Shards, Replicas: options.Replicas, Volatile: options.Volatile, Client: options.Client,
		History: options.History, HistoryBytes: options.HistoryBytes, SnapshotBytes: options.SnapshotBytes,
		CheckInterval: options.CheckInterval, HangTimeout: options.HangTimeout,
	}
	inner.Logger = cmp.Or(lograte.Limit(options.Logger), n.log)
	log := inner.Logger.With("object", name)
	if onView := options.OnView; onView != nil {
		inner.OnView = func(v *object.View) { guard(log, "OnView", func() { onView(newView(v)) }) }
	}
	if inner.OnDelivery, err = dispatch(t, options.Triggers, log); err != nil {
		return nil, err
	}
	o, err := n.objects.Open(ctx, code, name, inner)
	if err != nil {
		return nil, err
	}
	return &Object[T]{t, o}, nil
}

// dispatch returns the function that runs the triggers of a delivery, or nil if there are none.
func dispatch[T any](t *Type[T], triggers []Trigger, log *slog.Logger) (func(object.Delivery), error) {
	if len(triggers) == 0 {
		return nil, nil
	}
	table, err := byMethod(t, triggers)
	return func(d object.Delivery) {
		for _, trigger := range table[d.Method] {
			guard(log, trigger.name, func() {
				if err := trigger.run(d); err != nil {
					log.Error("cannot run a trigger", "err", err)
				}
			})
		}
	}, err
}

// byMethod sorts triggers by their updates, which must be those of t.
func byMethod[T any](t *Type[T], triggers []Trigger) (map[object.Method][]Trigger, error) {
	table := map[object.Method][]Trigger{}
	for _, trigger := range triggers {
		if trigger.typ != t {
			return nil, errs.New(errs.Invalid, "the trigger on %q does not belong to type %q", trigger.name, t.Name())
		}
		table[trigger.method] = append(table[trigger.method], trigger)
	}
	return table, nil
}

// guard runs a callback of the application, and logs its panic.
func guard(log *slog.Logger, name string, callback func()) {
	defer func() {
		if value := recover(); value != nil {
			log.Error("a callback has panicked", "callback", name, "panic", fmt.Sprint(value), "stack", string(debug.Stack()))
		}
	}()
	callback()
}

// Delete deletes an object and its history. It fails with [ErrNotFound], and with [ErrBusy] while the
// object has hosts. If it is interrupted, call it again.
func Delete(ctx context.Context, n *Node, name string) error {
	return callError(ctx, "delete "+name, n.objects.Delete(ctx, name))
}

// Export writes the state of all shards to w, with a checksum, for [Import]. It returns the time of
// that state, which is a consistent cut and includes every update that was delivered before the
// call. Updates continue meanwhile. The export has no history.
//
// Export collects all shards in memory before it writes. It fails with [ErrInvalid] if a state
// cannot be encoded and decoded, with [ErrGone] if a shard keeps discarding that time first, and with the error
// of w.
func (o *Object[T]) Export(ctx context.Context, w io.Writer) (time.Time, error) {
	at, err := o.object.Export(ctx, w)
	if err != nil {
		return time.Time{}, callError(ctx, "export", err)
	}
	return timeOf(at), nil
}

// Import creates a persistent object from what [Object.Export] has written, in this or another
// cluster. The object has the shards of the export, and options.Replicas. Open it afterwards.
// Import reads all of r into memory, and loads each shard once, before it changes anything. Its
// result is durable. [Stamp.Version] starts again near 0.
//
// It fails with [ErrInvalid] if the export is truncated or corrupt, [ErrMismatch] if it is of
// another type or the object exists, [ErrUnknownMethod] if t lacks a field or has an earlier
// version, [ErrBusy] if the object is being imported or deleted, and [ErrVolatile]. If Import is
// interrupted, the object is either complete or cannot be opened; call Import again, or [Delete].
func Import[T any](ctx context.Context, n *Node, t *Type[T], name string, r io.Reader, options Options) error {
	code, err := t.freeze()
	if err == nil {
		layout := object.Options{Shards: options.Shards, Replicas: options.Replicas, Volatile: options.Volatile}
		err = n.objects.Import(ctx, code, name, r, layout)
	}
	return callError(ctx, "import "+name, err)
}

// Close stops this program's replicas, which other hosts then replace. Unfinished calls fail with
// [ErrClosed]. Close does not wait for a callback that is running, and is idempotent.
func (o *Object[T]) Close() { o.object.Close() }

// Done returns a channel that is closed when the object is closed or has failed in this program.
func (o *Object[T]) Done() <-chan struct{} { return o.object.Done() }

// Err returns nil until Done is closed, and then the reason, with which all calls fail.
func (o *Object[T]) Err() error { return o.object.Err() }

// View returns the latest view that this program has seen.
func (o *Object[T]) View() View { return newView(o.object.View()) }

// Shards returns the number of shards.
func (o *Object[T]) Shards() int { return len(o.object.Shards()) }

// Shard returns a shard by its number, from 0. If there is none, calls on it fail with [ErrInvalid].
func (o *Object[T]) Shard(i int) Shard[T] {
	if i < 0 || i >= o.Shards() {
		return Shard[T]{err: errs.New(errs.Invalid, "there is no shard %d; the object has %d", i, o.Shards())}
	}
	return Shard[T]{typ: o.typ, shard: o.object.Shards()[i]}
}

// ShardFor returns the shard for a key. It is the same in all programs and releases.
func (o *Object[T]) ShardFor(key string) Shard[T] { return o.Shard(object.ShardFor(key, o.Shards())) }

// A Shard is one value of an object. This program need not have a replica of it.
type Shard[T any] struct {
	typ   *Type[T]
	shard *object.Shard
	err   error // why shard is nil
}

// Index returns the number of the shard, or -1 if it does not exist.
func (s Shard[T]) Index() int {
	if s.shard == nil {
		return -1
	}
	return s.shard.Index()
}

func (s Shard[T]) check() error {
	if s.shard == nil && s.err == nil {
		return errs.New(errs.Invalid, "the shard is the zero value; get one from an Object")
	}
	return s.err
}

// Members returns the hosts whose replica of the shard is ready. The first is the leader.
func (s Shard[T]) Members(ctx context.Context) ([]Host, error) {
	if err := s.check(); err != nil {
		return nil, callError(ctx, "members", err)
	}
	members, err := s.shard.Members(ctx)
	return hostsOf(members), callError(ctx, "members", err)
}

// Snapshot stores a snapshot that includes all delivered updates, without waiting for
// [Options.SnapshotBytes]. It fails with [ErrVolatile], and with [ErrInvalid] if the state cannot be
// encoded and decoded.
func (s Shard[T]) Snapshot(ctx context.Context) error {
	err := s.check()
	if err == nil {
		err = s.shard.Snapshot(ctx)
	}
	return callError(ctx, "snapshot", err)
}

// Trim discards the history that precedes the last snapshot at or before t, without waiting for
// [Options.History]. The states from t on stay readable. It fails with [ErrVolatile].
func (s Shard[T]) Trim(ctx context.Context, t time.Time) error {
	err := s.check()
	if err == nil {
		err = s.shard.Trim(ctx, hlc.FromTime(t))
	}
	return callError(ctx, "trim", err)
}
