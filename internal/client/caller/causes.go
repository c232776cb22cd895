package caller

import (
	"context"
	"sync"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// causes holds the streams that a program has used. A node orders an operation after all that its own
// sessions have seen, but knows nothing of the program's sessions with other nodes. So each session reads
// the heads of these streams before its first operation (CA1).
type causes struct{ used sync.Map } // the keys are streams.IDs

// follow returns s, with its operations ordered after the earlier sessions.
func (c *causes) follow(s session.Session) session.Session {
	f := &follower{Session: s, causes: c, turn: make(chan struct{}, 1)}
	for id := range c.used.Range {
		f.unread = append(f.unread, id.(streams.ID))
	}
	return f
}

// A follower notes the streams of Submit and Head. Package object calls one of them whenever it learns
// something of a shard's state.
type follower struct {
	session.Session
	causes *causes

	turn   chan struct{} // has an element while catchUp runs
	unread []streams.ID  // guarded by turn
}

func (f *follower) Head(ctx context.Context, id streams.ID, settled hlc.Timestamp) (streams.Position, error) {
	f.causes.used.Store(id, nil)
	return f.Session.Head(ctx, id, settled)
}

func (f *follower) Submit(ctx context.Context, op *streams.Op, data []byte, done func(streams.Result, error)) error {
	if err := f.catchUp(ctx); err != nil {
		return err
	}
	f.causes.used.Store(op.Stream, nil)
	return f.Session.Submit(ctx, op, data, done)
}

func (f *follower) catchUp(ctx context.Context) error {
	select {
	case f.turn <- struct{}{}:
		defer func() { <-f.turn }()
	case <-ctx.Done():
		return tasks.Interrupted(ctx)
	}
	for ; len(f.unread) > 0; f.unread = f.unread[1:] {
		switch _, err := f.Session.Head(ctx, f.unread[0], 0); errs.KindOf(err) {
		case errs.OK, errs.NotFound, errs.Lost, errs.AccessDenied: // then nothing is left to follow
		default:
			return err
		}
	}
	return nil
}
