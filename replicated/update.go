package replicated

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams/object"
	"dfs/replicated/internal/value"
)

// MaxArg is the longest encoded argument of a method, in bytes. Replies and states have no limit.
const MaxArg = object.MaxArg

// A Stamp is the place of an update in the order of its shard. It is the same on all replicas.
type Stamp struct {
	Shard int
	// Version increases with each update, by more than 1 where the shard's members have changed, or
	// have compared their states.
	Version uint64
	// Time is the cluster's hybrid logical clock, in UTC. It never decreases, and is later than that of
	// every update or file operation that caused this one. Updates that travel together share it.
	Time time.Time
}

func newStamp(s object.Stamp) Stamp { return Stamp{s.Shard, s.Version, timeOf(s.Time)} }

func timeOf(t hlc.Timestamp) time.Time { return time.Unix(0, int64(t)).UTC() }

// An Update is a method of T that may change the state. It takes an A and replies with an R.
type Update[T, A, R any] struct {
	m         *method[T, A, R]
	paths     value.Paths   // of the argument
	signature object.Method // identifies the update together with all paths
}

// NewUpdate adds an update to a type. name identifies it in the log, and has the form of a type's
// name. fn must be deterministic. If it returns an error, the caller receives the reply together
// with a [*MethodError], and any change that fn has made stays. If it panics, the caller receives a
// [*PanicError], and none does.
func NewUpdate[T, A, R any](t *Type[T], name string, fn func(state *T, at Stamp, arg A) (R, error)) *Update[T, A, R] {
	u := new(Update[T, A, R])
	u.m = newMethod(t, name, func(m *method[T, A, R]) (err error) {
		if u.paths, err = m.arg.plan.Paths(); err != nil {
			return err
		}
		t.code.Updates[m.id] = m.bind(fn, decodeUpdate)
		t.code.Decoders[m.id] = func(arg []byte) error {
			_, err := m.arg.decode(arg, (*value.Plan).DecodeUntrusted)
			if errors.Is(err, value.ErrTooLarge) {
				return errs.New(errs.TooLarge, "%v", err)
			}
			return err
		}
		fieldsAt := func(paths []string) (fields []object.Method) {
			for _, path := range paths {
				fields = append(fields, fieldOf(name, path, u.paths.Types(path)[0]))
			}
			return fields
		}
		plain := fieldsAt(u.paths.Plain())
		inner := fieldsAt(u.paths.Inner())
		u.signature = object.MethodOf(fmt.Sprintf("%s %d %d", name, plain, inner))
		t.code.Signatures = append(t.code.Signatures, u.signature)
		t.code.Fields = append(t.code.Fields, plain...)
		t.inner = append(t.inner, inner...)
		return nil
	})
	return u
}

func fieldOf(update, path, typ string) object.Method {
	return object.MethodOf(update + " " + path + " " + typ)
}

// checkFields fails if arg sets a field that a host lacks, or has with a type that may not hold the
// value. That host would stop.
func (u *Update[T, A, R]) checkFields(ctx context.Context, s *object.Shard, arg A) error {
	if s.Has(u.signature) {
		return nil
	}
	for _, path := range u.paths.Set(new(arg)) {
		types := u.paths.Types(path)
		anyOf := []object.Method{u.signature}
		for _, typ := range types {
			anyOf = append(anyOf, fieldOf(u.m.name, path, typ))
		}
		if err := s.Require(ctx, "the argument"+path+" as "+types[0], anyOf); err != nil {
			return err
		}
	}
	return nil
}

// Call is [Update.Send] followed by [Future.Reply].
func (u *Update[T, A, R]) Call(ctx context.Context, s Shard[T], arg A) (reply R, err error) {
	f, err := u.Send(ctx, s, arg)
	if err != nil {
		return reply, err
	}
	return f.Reply(ctx)
}

// Send sends the update to all replicas of a shard, which execute it exactly once, after the updates
// that this [Object] has sent to the shard before. It is Derecho's ordered send. Send copies arg and
// returns at once, unless the replicas are a few MiB behind or this program has yet to see a host.
//
// It fails with [ErrTooLarge], or with [ErrUnknownMethod] unless all hosts have the update and the
// fields that arg sets, with the same types or wider numbers. A value that encodes itself sets all
// fields of its Go type, unless it is zero. After an error nothing was sent.
func (u *Update[T, A, R]) Send(ctx context.Context, s Shard[T], arg A) (Future[R], error) {
	encoded, err := u.m.encodeArg(s, arg)
	if err == nil {
		err = u.checkFields(ctx, s.shard, arg)
	}
	if err != nil {
		return Future[R]{}, callError(ctx, u.m.name, err)
	}
	f, err := s.shard.Send(ctx, u.m.id, encoded)
	if err != nil {
		return Future[R]{}, callError(ctx, u.m.name, err)
	}
	return Future[R]{f, &u.m.result}, nil
}

// A Future is an update that was sent. The caller may wait for any of its stages, from any goroutine,
// or ignore it. If the context ends first, the update continues, and the caller may wait again.
//
// If a disk is full, all stages fail with [ErrNoSpace]. Then the update was not executed, and neither
// were those that were waiting behind it.
type Future[R any] struct {
	f      object.Future
	result *result[R]
}

// Delivered waits until every node that stores the shard has the update, and returns its stamp. Every
// later query sees it.
func (f Future[R]) Delivered(ctx context.Context) (Stamp, error) {
	at, err := f.f.Delivered(ctx)
	if err != nil {
		return Stamp{}, callError(ctx, f.result.name, err)
	}
	return newStamp(at), nil
}

// Reply waits until the update is delivered and executed, and returns the reply of this program's
// replica, or of any other if it has none. Replicas keep replies for a minute, within 32 MiB. If this
// program is cut off for longer, Reply fails with [ErrGone], although the update was executed.
func (f Future[R]) Reply(ctx context.Context) (reply R, err error) {
	r, err := f.f.Reply(ctx)
	if err != nil {
		return reply, callError(ctx, f.result.name, err)
	}
	return f.result.decode(r)
}

// Durable waits until the update and all that caused it survive a power failure of all nodes. It
// fails with [ErrGone] if such a failure has lost the update, and with [ErrVolatile].
func (f Future[R]) Durable(ctx context.Context) error {
	return callError(ctx, f.result.name, f.f.Durable(ctx))
}

// A MemberReply is the reply of one replica.
type MemberReply[R any] struct {
	Host  Host
	Reply R
	// Err is the method's error, [ErrNotMember] if the host has left, or [ErrGone] if it has joined
	// after the update or no longer has the reply.
	Err error
}

// Replies waits until all members of the shard have executed the update, and returns their replies.
func (f Future[R]) Replies(ctx context.Context) ([]MemberReply[R], error) {
	replies, err := f.f.Replies(ctx)
	if err != nil {
		return nil, callError(ctx, f.result.name, err)
	}
	all := make([]MemberReply[R], len(replies))
	for i, r := range replies {
		all[i] = MemberReply[R]{Host: Host{r.Member}, Err: callError(ctx, f.result.name, r.Err)}
		if r.Err == nil {
			all[i].Reply, all[i].Err = f.result.decode(r.Reply)
		}
	}
	return all, nil
}

// A Delivery describes an update to a trigger.
type Delivery struct {
	Stamp
	// Leader is true on one member of the shard. An action that only the leader takes is not
	// repeated, but is missed if the leader fails first.
	Leader bool
}

// A Trigger is a callback for [Options] or [Shard.Watch].
type Trigger struct {
	typ    any // the *Type
	method object.Method
	name   string
	run    func(object.Delivery) error // fails if it cannot decode an update that has succeeded
}

// Trigger returns a trigger that calls fn after a replica in this program has executed the update
// without an error. fn sees the updates of a shard in order and at most once, beginning with those
// sent after the replica has joined. It misses those that the replica catches up on by a snapshot.
// arg and reply lack the fields that only a later release has.
func (u *Update[T, A, R]) Trigger(fn func(d Delivery, arg A, reply R)) Trigger {
	return Trigger{typ: u.m.typ, method: u.m.id, name: u.m.name, run: func(d object.Delivery) error {
		if d.Reply.Status != object.Returned {
			return nil
		}
		arg, argErr := u.m.arg.decode(d.Arg, (*value.Plan).DecodeReply)
		reply, err := u.m.result.decode(d.Reply)
		if err = cmp.Or(argErr, err); err != nil {
			return errs.New(errs.Stale, "a trigger has missed %q at version %d: %v", u.m.name, d.Version, err)
		}
		fn(Delivery{newStamp(d.Stamp), d.Leader}, arg, reply)
		return nil
	}}
}
