package groups

import (
	"bytes"
	"context"
	"slices"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// errEnded is the error of calls on a socket that has ended.
var errEnded = errs.New(errs.Unavailable, "the session has ended")

// A socket carries a session between a program and its node, as package socket does. Either process
// may be paused or killed without the other.
type socket struct {
	program, node *process
	inner         session.Session // belongs to node
	ended         chan struct{}
	queue         []*submission // belongs to node
	unanswered    []*submission // belongs to program
}

type submission struct {
	op   streams.Op
	data []byte
	done func(streams.Result, error)
}

// end breaks the socket.
func (s *socket) end() {
	if tasks.Closed(s.ended) {
		return
	}
	close(s.ended)
	s.node.wake()
	s.program.after(0, func() {
		for _, sub := range s.unanswered {
			sub.done(streams.Result{}, errEnded)
		}
		s.unanswered = nil
	})
}

// cross runs fn in a task of the other process, and returns its results.
func cross[T any](ctx context.Context, s *socket, to *process, fn func(context.Context) (T, error)) (v T, err error) {
	from, answered := s.program, false
	if to == s.program {
		from = s.node
	}
	if tasks.Closed(s.ended) {
		return v, errEnded
	}
	there, cancel := context.WithCancel(context.Background())
	defer func() {
		if cancel(); !answered {
			to.wake()
		}
	}()
	var result T
	var failure error
	to.spawn(func() {
		result, failure = fn(there)
		answered = true
		from.wake()
	})
	switch from.await(func() bool { return answered || tasks.Closed(s.ended) || ctx.Err() != nil }); {
	case tasks.Closed(s.ended):
		return v, errEnded
	case answered:
		return result, failure
	}
	return v, tasks.Interrupted(ctx)
}

// open opens the session on the node.
func (s *socket) open(ctx context.Context, dial session.Dialer, handler session.Handler) error {
	_, err := cross(ctx, s, s.node, func(ctx context.Context) (_ struct{}, err error) {
		s.inner, err = dial(ctx, func(ctx context.Context, request []byte) ([]byte, error) {
			response, err := cross(ctx, s, s.program, func(ctx context.Context) ([]byte, error) {
				return handler(ctx, request)
			})
			if err == errEnded {
				err = errs.Moved
			}
			return response, err
		})
		if err == nil {
			s.serve()
		}
		return struct{}{}, err
	})
	if err != nil {
		s.end()
	}
	return err
}

// serve submits the operations in order, and closes the session when the socket ends.
func (s *socket) serve() {
	ctx, cancel := context.WithCancel(context.Background())
	s.node.spawn(func() {
		s.node.await(func() bool { return tasks.Closed(s.ended) || tasks.Closed(s.inner.Done()) })
		cancel()
		s.end()
		s.inner.Close()
	})
	s.node.spawn(func() {
		for {
			if s.node.await(func() bool { return len(s.queue) > 0 || ctx.Err() != nil }); ctx.Err() != nil {
				return
			}
			next := s.queue[0]
			s.queue = s.queue[1:]
			done := func(r streams.Result, err error) { s.program.after(0, func() { s.answer(next, r, err) }) }
			if err := s.inner.Submit(ctx, &next.op, next.data, done); err != nil && ctx.Err() == nil {
				done(streams.Result{}, err)
			}
		}
	})
}

func (s *socket) answer(sub *submission, r streams.Result, err error) {
	if i := slices.Index(s.unanswered, sub); i >= 0 && !tasks.Closed(s.ended) {
		s.unanswered = slices.Delete(s.unanswered, i, i+1)
		sub.done(r, err)
	}
}

// The methods below implement session.Session.

func (s *socket) Self() streams.MemberID { return s.inner.Self() }
func (s *socket) Done() <-chan struct{}  { return s.ended }
func (s *socket) Close()                 { s.end() }

func (s *socket) Submit(_ context.Context, op *streams.Op, data []byte, done func(streams.Result, error)) error {
	if tasks.Closed(s.ended) {
		return errEnded
	}
	sub := &submission{*op, bytes.Clone(data), done}
	s.queue, s.unanswered = append(s.queue, sub), append(s.unanswered, sub)
	s.node.wake()
	return nil
}

func (s *socket) Read(ctx context.Context, id streams.ID, after streams.Position, eager bool) ([]streams.Entry, error) {
	return cross(ctx, s, s.node, func(ctx context.Context) ([]streams.Entry, error) {
		entries, err := s.inner.Read(ctx, id, after, eager)
		if n := len(entries); n > 1 { // real entries are far larger, so a real Read returns only some
			entries = entries[:1+s.node.c.rng.IntN(n)]
		}
		return entries, err
	})
}

func (s *socket) Head(ctx context.Context, id streams.ID, settled hlc.Timestamp) (streams.Position, error) {
	return cross(ctx, s, s.node, func(ctx context.Context) (streams.Position, error) {
		return s.inner.Head(ctx, id, settled)
	})
}

// CheckTime takes no time, since the simulated programs name states by their timestamps.
func (s *socket) CheckTime(ctx context.Context, t hlc.Timestamp) error {
	return s.inner.CheckTime(ctx, t)
}

func (s *socket) State(ctx context.Context, id streams.ID) (streams.State, error) {
	return cross(ctx, s, s.node, func(ctx context.Context) (streams.State, error) { return s.inner.State(ctx, id) })
}

func (s *socket) Section(ctx context.Context, id streams.ID, snapshot hlc.Timestamp, i uint32) ([]byte, error) {
	return cross(ctx, s, s.node, func(ctx context.Context) ([]byte, error) {
		return s.inner.Section(ctx, id, snapshot, i)
	})
}

func (s *socket) Sync(ctx context.Context, id streams.ID, upTo streams.Position) error {
	_, err := cross(ctx, s, s.node, func(ctx context.Context) (any, error) { return nil, s.inner.Sync(ctx, id, upTo) })
	return err
}

func (s *socket) Local(ctx context.Context, all []streams.ID) ([]bool, error) {
	return cross(ctx, s, s.node, func(ctx context.Context) ([]bool, error) { return s.inner.Local(ctx, all) })
}

func (s *socket) Call(ctx context.Context, to streams.MemberID, request []byte) ([]byte, error) {
	return cross(ctx, s, s.node, func(ctx context.Context) ([]byte, error) { return s.inner.Call(ctx, to, request) })
}
