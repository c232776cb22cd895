package socket

import (
	"context"

	"dfs/internal/leaf/hlc"
	"dfs/internal/rpc"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

// The methods of a session.Session that need no encoding of their own.
const (
	headMethod      rpc.Method[headRequest, streams.Position] = "head"
	checkTimeMethod rpc.Method[hlc.Timestamp, rpc.None]       = "check-time"
	stateMethod     rpc.Method[streams.ID, streams.State]     = "state"
	sectionMethod   rpc.Method[sectionRequest, []byte]        = "chunk"
	syncMethod      rpc.Method[syncRequest, rpc.None]         = "sync"
	localMethod     rpc.Method[[]streams.ID, []bool]          = "local"
)

type headRequest struct {
	Stream  streams.ID
	Settled hlc.Timestamp
}

type sectionRequest struct {
	Stream   streams.ID
	Snapshot hlc.Timestamp
	Index    uint32
}

type syncRequest struct {
	Stream streams.ID
	UpTo   streams.Position
}

// request is the rpc.Transport of a client.
func (c *client) request(ctx context.Context, request []byte) ([]byte, error) {
	return c.roundTrip(ctx, kindRequest, request, nil)
}

func (c *client) Head(ctx context.Context, id streams.ID, settled hlc.Timestamp) (streams.Position, error) {
	return headMethod.Call(ctx, c.request, headRequest{id, settled})
}

func (c *client) CheckTime(ctx context.Context, t hlc.Timestamp) error {
	_, err := checkTimeMethod.Call(ctx, c.request, t)
	return err
}

func (c *client) State(ctx context.Context, id streams.ID) (streams.State, error) {
	return stateMethod.Call(ctx, c.request, id)
}

func (c *client) Section(ctx context.Context, id streams.ID, snapshot hlc.Timestamp, i uint32) ([]byte, error) {
	return sectionMethod.Call(ctx, c.request, sectionRequest{id, snapshot, i})
}

func (c *client) Sync(ctx context.Context, id streams.ID, upTo streams.Position) error {
	_, err := syncMethod.Call(ctx, c.request, syncRequest{id, upTo})
	return err
}

func (c *client) Local(ctx context.Context, all []streams.ID) ([]bool, error) {
	return localMethod.Call(ctx, c.request, all)
}

// handlersFor returns the server's side of the methods. A session takes the names of streams on trust,
// so the handlers check them.
func handlersFor(s session.Session) rpc.Mux {
	mux := rpc.Mux{}
	headMethod.Handle(mux, func(ctx context.Context, q headRequest) (streams.Position, error) {
		if err := streams.CheckName(q.Stream.Name); err != nil {
			return streams.Position{}, err
		}
		return s.Head(ctx, q.Stream, q.Settled)
	})
	checkTimeMethod.Handle(mux, func(ctx context.Context, t hlc.Timestamp) (none rpc.None, _ error) {
		return none, s.CheckTime(ctx, t)
	})
	stateMethod.Handle(mux, func(ctx context.Context, id streams.ID) (streams.State, error) {
		if err := streams.CheckName(id.Name); err != nil {
			return streams.State{}, err
		}
		return s.State(ctx, id)
	})
	sectionMethod.Handle(mux, func(ctx context.Context, q sectionRequest) ([]byte, error) {
		if err := streams.CheckName(q.Stream.Name); err != nil {
			return nil, err
		}
		return s.Section(ctx, q.Stream, q.Snapshot, q.Index)
	})
	syncMethod.Handle(mux, func(ctx context.Context, q syncRequest) (none rpc.None, _ error) {
		if err := streams.CheckName(q.Stream.Name); err != nil {
			return none, err
		}
		return none, s.Sync(ctx, q.Stream, q.UpTo)
	})
	localMethod.Handle(mux, func(ctx context.Context, all []streams.ID) ([]bool, error) {
		for _, id := range all {
			if err := streams.CheckName(id.Name); err != nil {
				return nil, err
			}
		}
		return s.Local(ctx, all)
	})
	return mux
}
