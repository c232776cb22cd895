package client

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// RetryInterval is the pause before a failed attempt is repeated.
const RetryInterval = 50 * time.Millisecond

// ErrClosed is the error of calls on a Client or a Sender that was closed.
var ErrClosed = errs.New(errs.Unavailable, "closed")

// Config configures a Client. Only Dial is required.
type Config struct {
	Dial      session.Dialer
	Handler   session.Handler // answers the calls of other sessions
	Scheduler *tasks.Scheduler
	Logger    *slog.Logger
}

// A Client keeps a session open. It is safe for concurrent use.
type Client struct {
	cfg   Config
	sched *tasks.Scheduler
	stop  context.CancelFunc
	group tasks.Group

	mu      sync.Mutex
	changed tasks.Signal
	current session.Session // nil before the first one
	err     error           // why there will be no session soon
}

// New returns a client that dials in the background until Close.
func New(cfg Config) *Client {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	ctx, stop := context.WithCancel(context.Background())
	c := &Client{cfg: cfg, sched: cfg.Scheduler, stop: stop, group: tasks.Group{Scheduler: cfg.Scheduler}}
	c.group.Go(func() { c.run(ctx) })
	return c
}

// Close ends the session. It is idempotent.
func (c *Client) Close() {
	c.stop()
	c.group.Wait()
}

func (c *Client) run(ctx context.Context) {
	defer c.publish(nil, ErrClosed)
	for ctx.Err() == nil {
		s, err := c.cfg.Dial(ctx, c.cfg.Handler)
		switch errs.KindOf(err) {
		case errs.OK:
			c.publish(s, nil)
			if c.sched.Wait(ctx, s.Done()) == nil {
				c.cfg.Logger.Warn("the session with the node has ended; reconnecting")
			}
			s.Close()
		case errs.Unavailable, errs.Interrupted:
			c.publish(nil, nil)
		default:
			c.publish(nil, err)
		}
		_ = c.sched.Sleep(ctx, RetryInterval) // the loop checks ctx
	}
}

func (c *Client) publish(s session.Session, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.current = s
	c.err = err
	c.changed.Broadcast()
}

// Session returns the current session, and waits while the node is down. It fails with ErrClosed,
// or with the Dialer's last error if that is not errs.Unavailable.
func (c *Client) Session(ctx context.Context) (session.Session, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.sched.Until(ctx, &c.mu, &c.changed, func() bool {
		return c.err != nil || c.current != nil && !tasks.Closed(c.current.Done())
	})
	if err != nil {
		return nil, err
	}
	return c.current, c.err
}

// Do calls fn with the current session, and again with the next one for as long as fn fails with
// errs.Unavailable.
func (c *Client) Do(ctx context.Context, fn func(session.Session) error) error {
	for {
		s, err := c.Session(ctx)
		if err != nil {
			return err
		}
		if err = fn(s); errs.KindOf(err) != errs.Unavailable {
			return err
		}
		if err := c.sched.Sleep(ctx, RetryInterval); err != nil {
			return err
		}
	}
}

// Submit submits one operation and waits for its result. After errs.Interrupted or
// errs.Unavailable the operation may still take effect.
func Submit(
	ctx context.Context, sched *tasks.Scheduler, s session.Session, op *streams.Op, data []byte,
) (streams.Result, error) {
	var result streams.Result
	var failure error
	done := make(chan struct{})
	err := s.Submit(ctx, op, data, func(r streams.Result, err error) {
		result = r
		failure = err
		close(done)
	})
	if err == nil {
		err = sched.Wait(ctx, done)
	}
	if err != nil {
		return streams.Result{}, err
	}
	return result, failure
}

// Complete submits an operation that is safe to repeat, such as Create, Trim or Delete, until it has
// a result without More.
func (c *Client) Complete(ctx context.Context, op *streams.Op) error {
	return c.Do(ctx, func(s session.Session) error { return c.completeIn(ctx, s, op) })
}

// completeIn completes operations one after another in one session. It stops at the first failure.
func (c *Client) completeIn(ctx context.Context, s session.Session, ops ...*streams.Op) error {
	for len(ops) > 0 {
		result, err := Submit(ctx, c.sched, s, ops[0], nil)
		if err != nil {
			return err
		}
		if !result.More {
			ops = ops[1:]
		}
	}
	return nil
}

// A Plan returns the operations that delete the streams of a name, given the result of State for stream 0. The last
// operation must delete stream 0, and all must be safe to repeat.
type Plan func(streams.State, error) ([]*streams.Op, error)

// DeleteAll calls plan once, and completes its operations in order. It returns the first error.
//
// If the session ends, a crash may have undone operations that had returned. Only a session keeps an operation from
// surviving without its predecessors, so DeleteAll then begins again with the first. But the name may be in use again
// once stream 0 is gone. DeleteAll then repeats only the last operation, and none if there is another stream 0.
func (c *Client) DeleteAll(ctx context.Context, name string, plan Plan) error {
	var ops []*streams.Op
	var planned streams.State
	return c.Do(ctx, func(s session.Session) error {
		state, err := s.State(ctx, streams.ID{Name: name})
		switch kind := errs.KindOf(err); {
		case kind != errs.OK && kind != errs.NotFound && kind != errs.Lost:
			return err
		case ops == nil:
			planned = state
			if ops, err = plan(state, err); err != nil {
				return err
			}
		case kind == errs.NotFound: // some rows of stream 0 may be left
			return c.completeIn(ctx, s, ops[len(ops)-1])
		case kind == errs.OK && state.Created != planned.Created && !creates(ops[0], state):
			return nil
		}
		return c.completeIn(ctx, s, ops...)
	})
}

// creates reports whether op may have created a stream. The operation that marks a stream as being deleted does that,
// if another program has just finished the deletion.
func creates(op *streams.Op, state streams.State) bool {
	return op.Code == streams.Create && bytes.Equal(op.Spec, state.Spec)
}

// Deletions returns the operations that delete the streams of a name with the shards from last down to 0. If stream 0
// is lost, and with it the number of shards, last must be streams.MaxShard: other groups may still have some.
func Deletions(name string, last int) (ops []*streams.Op) {
	for shard := last; shard >= 0; shard-- {
		ops = append(ops, &streams.Op{Code: streams.Delete, Stream: streams.ID{Name: name, Shard: uint16(shard)}})
	}
	return ops
}

// State is Session.State, across sessions.
func (c *Client) State(ctx context.Context, id streams.ID) (state streams.State, err error) {
	err = c.Do(ctx, func(s session.Session) (err error) {
		state, err = s.State(ctx, id)
		return err
	})
	return state, err
}
