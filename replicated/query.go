package replicated

import (
	"cmp"
	"context"
	"sync"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/streams/object"
	"dfs/replicated/internal/value"
)

// A Query is a method of T that only reads the state. It takes an A and replies with an R.
//
// It runs at one replica: this program's if it has one, and otherwise another, as Derecho's
// point-to-point send. Calls fail with [ErrTooLarge], with [ErrUnknownMethod] if the replica lacks the
// query or a field that the argument sets, and with a [*MethodError] or [*PanicError]. A
// MethodError comes with the reply that the query has returned.
type Query[T, A, R any] struct{ m *method[T, A, R] }

// NewQuery adds a query to a type. name has the form of a type's name. fn must not change the state.
func NewQuery[T, A, R any](t *Type[T], name string, fn func(state *T, arg A) (R, error)) *Query[T, A, R] {
	return &Query[T, A, R]{newMethod(t, name, func(m *method[T, A, R]) error {
		untimed := func(state *T, _ Stamp, arg A) (R, error) { return fn(state, arg) }
		t.code.Queries[m.id] = m.bind(untimed, (*value.Plan).DecodeUntrusted)
		return nil
	})}
}

// NewTimedQuery is like [NewQuery], for a query that needs the cluster's time, for example to tell
// whether a lease has expired. at.Version is that of the state.
//
// For Call and On, at.Time is the present: the state has exactly the updates up to it, and all
// later updates and queries of the shard get a later time. To ensure that, the query takes a place in
// the shard's order, and waits about as long as [Future.Durable]. For At and Cut, it is the time that
// the caller has named, and for AtVersion that of the update.
func NewTimedQuery[T, A, R any](
	t *Type[T], name string, fn func(state *T, at Stamp, arg A) (R, error),
) *Query[T, A, R] {
	return &Query[T, A, R]{newMethod(t, name, func(m *method[T, A, R]) error {
		t.code.Queries[m.id] = m.bind(fn, (*value.Plan).DecodeUntrusted)
		t.code.Timed[m.id] = true
		return nil
	})}
}

// Call reads the present state. It is linearizable: it sees every update that was delivered, or that
// another query had seen, before the call.
func (q *Query[T, A, R]) Call(ctx context.Context, s Shard[T], arg A) (R, error) {
	return q.call(ctx, s, arg, object.Query{})
}

// On is like Call, but asks the replica of one host. It fails with [ErrNotMember].
func (q *Query[T, A, R]) On(ctx context.Context, s Shard[T], host Host, arg A) (R, error) {
	return q.call(ctx, s, arg, object.Query{Member: &host.id})
}

// At reads the state after all updates whose [Stamp] is at or before t. It waits until no other can be
// added or lost, so the answer never changes. It fails with [ErrFuture], and with [ErrGone] if t is no
// longer retained or precedes the creation of the object. It fails with [ErrInvalid] if the cluster's
// clocks were wrong at t, because the stamps of that period are not real time; use AtVersion then.
//
// Unless nothing has changed since t, the replica loads the last snapshot before t and replays the
// updates after it. It keeps the result, so a series of queries at ascending times costs one replay.
func (q *Query[T, A, R]) At(ctx context.Context, s Shard[T], t time.Time, arg A) (R, error) {
	at := hlc.FromTime(t)
	return q.call(ctx, s, arg, object.Query{Time: &at})
}

// AtVersion is like At, for the state just after the update with a version.
func (q *Query[T, A, R]) AtVersion(ctx context.Context, s Shard[T], version uint64, arg A) (R, error) {
	return q.call(ctx, s, arg, object.Query{Version: &version})
}

// Cut calls At on all shards of an object in parallel, and returns their replies by shard, or the
// first error. It takes no lock and delays no update.
//
// The states at one time are a consistent cut: if they include an update, they include all that its
// sender had completed or read before. The cut extends to other objects, and to the files below @t=
// in a mount of the same cluster.
func (q *Query[T, A, R]) Cut(ctx context.Context, o *Object[T], t time.Time, arg A) ([]R, error) {
	replies := make([]R, o.Shards())
	failures := make([]error, o.Shards())
	var group sync.WaitGroup
	for i := range replies {
		group.Go(func() { replies[i], failures[i] = q.At(ctx, o.Shard(i), t, arg) })
	}
	group.Wait()
	if err := cmp.Or(failures...); err != nil {
		return nil, err
	}
	return replies, nil
}

func (q *Query[T, A, R]) call(ctx context.Context, s Shard[T], arg A, query object.Query) (zero R, err error) {
	query.Method = q.m.id
	if query.Arg, err = q.m.encodeArg(s, arg); err != nil {
		return zero, callError(ctx, q.m.name, err)
	}
	reply, err := s.shard.Query(ctx, query)
	if err != nil {
		return zero, callError(ctx, q.m.name, err)
	}
	return q.m.result.decode(reply)
}
