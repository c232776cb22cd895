package object

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// Config configures a Node. Only Dial is required.
type Config struct {
	Dial      session.Dialer
	Logger    *slog.Logger
	Scheduler *tasks.Scheduler
	Physical  func() hlc.Timestamp // the wall clock
}

// A Node holds the objects that one program has open. It is safe for concurrent use.
type Node struct {
	cfg       Config
	sched     *tasks.Scheduler
	client    *client.Client
	responses responses

	mu      sync.Mutex
	objects map[string]*Object
	closed  bool
}

// New returns a node that connects in the background.
func New(cfg Config) *Node {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Physical == nil {
		cfg.Physical = func() hlc.Timestamp { return hlc.FromTime(time.Now()) }
	}
	n := &Node{cfg: cfg, sched: cfg.Scheduler, objects: map[string]*Object{}, responses: responses{sched: cfg.Scheduler}}
	n.client = client.New(client.Config{Dial: cfg.Dial, Handler: n.handle, Scheduler: cfg.Scheduler, Logger: cfg.Logger})
	return n
}

// Self returns the ID of the current session, and waits while there is none.
func (n *Node) Self(ctx context.Context) (streams.MemberID, error) {
	s, err := n.client.Session(ctx)
	if err != nil {
		return streams.MemberID{}, err
	}
	return s.Self(), nil
}

// Close closes the objects and the session. It is idempotent.
func (n *Node) Close() {
	n.mu.Lock()
	n.closed = true
	var open []*Object
	for _, name := range slices.Sorted(maps.Keys(n.objects)) {
		open = append(open, n.objects[name])
	}
	n.mu.Unlock()
	for _, o := range open {
		o.fail(client.ErrClosed) // all leave at the same time
	}
	for _, o := range open {
		o.Close()
	}
	n.client.Close()
}

// leave removes a session, which may be nil, from a stream. It needs no context, which may have
// ended.
func (n *Node) leave(s session.Session, id streams.ID) {
	if s != nil {
		ctx, cancel := n.sched.WithTimeout(context.Background(), n.leaveTimeout())
		defer cancel()
		_, _ = client.Submit(ctx, n.sched, s, &streams.Op{Code: streams.Leave, Stream: id, Member: s.Self()}, nil)
	}
}

func (n *Node) leaveTimeout() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		return closingTimeout
	}
	return leaveTimeout
}

// Open opens an object, which a host creates if necessary. It returns when the replicas that the
// shard map gives this program are ready. It fails with
//   - errs.Invalid for a bad name or option, or a snapshot that cannot be restored;
//   - errs.NotFound if a client opens an object that does not exist;
//   - errs.Lost if its data may have been given up, until it is deleted;
//   - errs.Exists if the object has another type or other options;
//   - errs.Busy if it is open on this Node, is being imported or deleted, or must be deleted again;
//   - errs.NotSupported if its history has an update or a field that typ lacks.
func (n *Node) Open(ctx context.Context, typ *Type, name string, options Options) (*Object, error) {
	if err := cmp.Or(streams.CheckName(name), options.check()); err != nil {
		return nil, err
	}
	s, created, err := n.ensure(ctx, typ, name, &options)
	if err != nil {
		return nil, err
	}
	o := newObject(n, typ, name, s, created, options)
	if err := n.start(o); err != nil {
		return nil, err
	}
	if err := o.awaitReady(ctx); err != nil {
		o.Close()
		return nil, err
	}
	return o, nil
}

func (n *Node) start(o *Object) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case n.closed:
		return client.ErrClosed
	case n.objects[o.name] != nil:
		return errs.New(errs.Busy, "object %q is already open on this node", o.name)
	}
	n.objects[o.name] = o
	o.start()
	return nil
}

func (n *Node) forget(o *Object) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.objects[o.name] == o {
		delete(n.objects, o.name)
	}
}

// handle serves a request from another program.
func (n *Node) handle(ctx context.Context, encoded []byte) ([]byte, error) {
	q, err := decodeRequest(encoded)
	if err != nil {
		return nil, err
	}
	if q.verb == verbFetch {
		return n.responses.fetch(q.handle, q.section)
	}
	if q.verb == verbPing {
		return n.responses.first(q.verb, nil)
	}
	n.mu.Lock()
	o := n.objects[q.stream.Name]
	n.mu.Unlock()
	shard := int(q.stream.Shard) - 1
	if o == nil || shard < 0 || shard >= len(o.shards) {
		return nil, errNotServing
	}
	if q.verb == verbVet {
		if err := o.typ.vet(q.arg); err != nil {
			return nil, err
		}
		return n.responses.first(q.verb, nil)
	}
	response, err := o.shards[shard].replica.Load().serve(ctx, &q)
	if err != nil {
		return nil, err
	}
	return n.responses.first(q.verb, response)
}
