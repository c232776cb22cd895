package object

import (
	"cmp"
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// MaxArg is the longest argument of a method, in bytes.
const MaxArg = 1 << 20

// A member that does not answer within a timeout is passed over. The timeout doubles each time that
// all members have been tried.
const (
	callTimeout = 3 * time.Second
	slowTimeout = time.Minute // for requests that encode or rebuild the state
)

// A Shard is a program's access to one shard of an object, whether or not it has a replica of it. It
// is safe for concurrent use. Its methods wait while the shard has no ready replica, and fail with
// errs.Interrupted if ctx ends first, or with the object's Err.
type Shard struct {
	object  *Object
	index   int
	id      streams.ID
	replica atomic.Pointer[replica]       // the local one, or nil
	sender  atomic.Pointer[client.Sender] // nil until the first Send

	mu      sync.Mutex
	members []streams.MemberID // that were ready when last seen, the next to try first
}

// Index returns the number of the shard, from 0.
func (s *Shard) Index() int { return s.index }

// A Future is an update that was sent.
type Future struct {
	shard *Shard
	batch *client.Batch
	index int
}

// Send sends an update. It fails with errs.TooLarge beyond MaxArg, and with errs.NotSupported if a
// host lacks the method. After an error nothing was sent.
func (s *Shard) Send(ctx context.Context, method Method, arg []byte) (Future, error) {
	if err := checkCall(ctx, arg); err != nil {
		return Future{}, err
	}
	if err := s.checkHosts(ctx, "this update", func(v *View) bool { return v.has(method) }); err != nil {
		return Future{}, err
	}
	sender, err := s.openSender()
	if err != nil {
		return Future{}, err
	}
	var header [methodSize]byte
	binary.LittleEndian.PutUint32(header[:], uint32(method))
	batch, index, err := sender.Send(ctx, header[:], arg)
	if err != nil {
		return Future{}, s.object.explain(err)
	}
	return Future{s, batch, index}, nil
}

func checkCall(ctx context.Context, arg []byte) error {
	if ctx.Err() != nil {
		return tasks.Interrupted(ctx)
	}
	if len(arg) > MaxArg {
		return errs.New(errs.TooLarge, "the argument has %d bytes, and the limit is %d; send it in parts", len(arg), MaxArg)
	}
	return nil
}

// Has reports whether all hosts are known to have one of Type.Signatures. It does not block.
func (s *Shard) Has(signature Method) bool {
	v := s.object.hosted.Load()
	return v != nil && v.has(signature)
}

// Require fails with errs.NotSupported unless each host has one of some Type.Fields and
// Type.Signatures. what names them in the error.
func (s *Shard) Require(ctx context.Context, what string, anyOf []Method) error {
	return s.checkHosts(ctx, what, func(v *View) bool { return v.hasAny(anyOf...) })
}

// checkHosts keeps a message out of the stream that would stop a host (OB2).
func (s *Shard) checkHosts(ctx context.Context, what string, has func(*View) bool) error {
	o := s.object
	if o.hosted.Load() == nil {
		if err := o.await(ctx, func() bool { return o.hosted.Load() != nil }); err != nil {
			return err
		}
	}
	if has(o.hosted.Load()) {
		return nil
	}
	roster, err := o.node.client.State(ctx, rosterOf(o.name)) // the view may lag
	if err != nil || has(newView(roster.Head, roster.Members, 0, 0)) {
		return o.explain(err)
	}
	return errs.New(errs.NotSupported, "not every host of object %q has %s; upgrade them first", o.name, what)
}

func (s *Shard) openSender() (*client.Sender, error) {
	if sender := s.sender.Load(); sender != nil {
		return sender, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.object
	if s.sender.Load() == nil && o.Err() == nil {
		s.sender.Store(o.node.client.NewSender(client.SenderConfig{
			Stream: s.id, Volatile: o.spec.Volatile, CreatedBy: o.created, Finish: s.collect,
			Physical: o.node.cfg.Physical,
		}))
	}
	return s.sender.Load(), o.Err()
}

func (s *Shard) closeSender() {
	s.mu.Lock()
	sender := s.sender.Load()
	s.mu.Unlock()
	if sender != nil {
		sender.Close()
	}
}

// collect returns the replies of a batch. The sender waits for it, so it cannot outrun the replicas.
func (s *Shard) collect(ctx context.Context, at streams.Position, messages int) (any, error) {
	encoded, err := s.ask(ctx, &request{verb: verbReplies, at: at, own: true}, callTimeout)
	if err != nil {
		return nil, err
	}
	return decodeReplies(encoded, messages)
}

// Delivered waits until the update has its place in the order.
func (f Future) Delivered(ctx context.Context) (Stamp, error) {
	at, err := f.batch.Wait(ctx)
	if err != nil {
		return Stamp{}, f.shard.object.explain(err)
	}
	return Stamp{f.shard.index, at.Version - uint64(f.batch.Len()-1-f.index), at.Time}, nil
}

// Reply waits for the reply of one replica. It fails with errs.Stale if none has it.
func (f Future) Reply(ctx context.Context) (Reply, error) {
	replies, err := f.batch.Outcome(ctx)
	if err != nil {
		return Reply{}, f.shard.object.explain(err)
	}
	return replies.([]Reply)[f.index], nil
}

// Durable waits until the update survives a power failure of all nodes. It fails with
// errs.NotPermitted if the object is volatile, and with errs.Stale if a crash has lost the update.
func (f Future) Durable(ctx context.Context) error {
	if err := f.shard.checkPersistent(); err != nil {
		return err
	}
	return f.shard.object.explain(f.batch.Sync(ctx))
}

func (s *Shard) checkPersistent() error {
	if s.object.spec.Volatile {
		return errs.New(errs.NotPermitted, "object %q is volatile", s.object.name)
	}
	return nil
}

// A MemberReply is one member's reply, or why it has given none: errs.Moved if it has left, and
// errs.Stale if it did not execute the update or no longer has the reply.
type MemberReply struct {
	Member streams.MemberID
	Reply
	Err error
}

// Replies waits for the replies of all ready members.
func (f Future) Replies(ctx context.Context) (all []MemberReply, err error) {
	s := f.shard
	ctx, release := s.object.bound(ctx)
	defer func() { err = release(err) }()
	if _, err := f.batch.Outcome(ctx); err != nil && errs.KindOf(err) != errs.Stale {
		return nil, err
	}
	at, err := f.batch.Wait(ctx)
	if err != nil {
		return nil, err
	}
	members, err := s.Members(ctx)
	all = make([]MemberReply, len(members))
	group := tasks.Group{Scheduler: s.object.sched}
	for i, member := range members {
		group.Go(func() {
			encoded, err := s.askMember(ctx, member, &request{verb: verbReplies, at: at})
			all[i].Member = member
			all[i].Reply, all[i].Err = pickReply(encoded, err, f.index, f.batch.Len())
		})
	}
	group.Wait()
	if err == nil && ctx.Err() != nil {
		err = tasks.Interrupted(ctx)
	}
	return all, err
}

// pickReply returns reply i of the n in a response, unless the request has failed with err.
func pickReply(response []byte, err error, i, n int) (Reply, error) {
	if err != nil {
		return Reply{}, err
	}
	replies, err := decodeReplies(response, n)
	if err != nil {
		return Reply{}, err
	}
	return replies[i], nil
}

// A Query is a call of a method that does not change the state. By default it reads the present.
type Query struct {
	Method Method
	Arg    []byte

	Member  *streams.MemberID // if set, only this member may answer
	Time    *hlc.Timestamp    // if set, the query sees the updates up to this time
	Version *uint64           // if set, the query sees the updates up to this version
}

// Query runs a query (OB3). It fails with errs.NotSupported for an unknown method, errs.Future or
// errs.Stale if the state does not exist yet or any longer, errs.BeforeBeginning for a time before the
// creation of the object, errs.Invalid for one at which a clock was wrong, and errs.Moved if
// Query.Member is no ready member.
func (s *Shard) Query(ctx context.Context, query Query) (_ Reply, err error) {
	if err := cmp.Or(checkCall(ctx, query.Arg), s.object.Err()); err != nil {
		return Reply{}, err
	}
	ctx, release := s.object.bound(ctx)
	defer func() { err = release(err) }()
	q := request{verb: verbQuery, method: query.Method, arg: query.Arg}
	timeout := slowTimeout
	switch {
	case query.Time != nil:
		q.at.Time = *query.Time
		q.verb = verbQueryTime
		if err := s.settle(ctx, q.at.Time); err != nil {
			return Reply{}, err
		}
	case query.Version != nil:
		q.at.Version = *query.Version
		q.verb = verbQueryVersion
	default:
		timeout = callTimeout
	}
	q.handle = s.object.sched.Random() | 1
	var response []byte
	if query.Member != nil {
		response, err = s.askMember(ctx, *query.Member, &q)
	} else {
		response, err = s.ask(ctx, &q, timeout)
	}
	return pickReply(response, err, 0, 1)
}

// settle waits until the shard's history up to a time is final (OB3). The caller's node does that,
// because its present may be the future of a member's node.
func (s *Shard) settle(ctx context.Context, t hlc.Timestamp) error {
	return s.object.node.client.Do(ctx, func(c session.Session) error {
		if err := c.CheckTime(ctx, t); err != nil {
			return err
		}
		if o := s.object; t < o.created {
			return errs.New(errs.BeforeBeginning, "object %q was created at %s",
				o.name, o.created.Time().Format(time.RFC3339Nano))
		}
		_, err := c.Head(ctx, s.id, t)
		return err
	})
}

// Snapshot has a member store a snapshot that includes all completed updates.
func (s *Shard) Snapshot(ctx context.Context) error {
	if err := s.checkPersistent(); err != nil {
		return err
	}
	ctx, release := s.object.bound(ctx)
	_, err := s.ask(ctx, &request{verb: verbSnapshot}, slowTimeout)
	return release(err)
}

// Trim discards the history before the last snapshot at or before a time.
func (s *Shard) Trim(ctx context.Context, before hlc.Timestamp) error {
	if err := s.checkPersistent(); err != nil {
		return err
	}
	ctx, release := s.object.bound(ctx)
	op := streams.Op{Code: streams.Trim, Stream: s.id, At: streams.Position{Time: max(before, 0)}}
	return release(s.object.node.client.Complete(ctx, &op))
}

// Members returns the ready members, linearizably.
func (s *Shard) Members(ctx context.Context) ([]streams.MemberID, error) {
	ctx, release := s.object.bound(ctx)
	state, err := s.object.node.client.State(ctx, s.id)
	return state.Members.Ready(), release(err)
}
