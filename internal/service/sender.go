package service

import (
	"context"
	"math/rand/v2"

	"dfs/internal/service/order"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// A sender appends messages to a stream, each as an entry of its own. It repeats nothing, because a
// message means nothing once the session of its member has ended. It is not safe for concurrent
// use, and must not be used after an error.
type sender struct {
	session       session.Session
	op            streams.Op
	message, data []byte
}

func newSender(s session.Session, id streams.ID) *sender {
	return &sender{session: s, op: streams.Op{Code: streams.Append, Stream: id, Sender: rand.Uint64() | 1, Count: 1}}
}

func (s *sender) encode(m order.Message) {
	m.From = s.session.Self()
	s.op.Counter++
	s.message = m.Append(s.message[:0])
	s.data = streams.AppendMessage(s.data[:0], s.message)
}

// send appends a message and returns its position.
func (s *sender) send(ctx context.Context, m order.Message) (streams.Position, error) {
	s.encode(m)
	result, err := client.Submit(ctx, nil, s.session, &s.op, s.data)
	return result.Position, err
}

// start is like send, but calls done instead of waiting.
func (s *sender) start(ctx context.Context, m order.Message, done func(streams.Result, error)) {
	s.encode(m)
	if err := s.session.Submit(ctx, &s.op, s.data, done); err != nil {
		done(streams.Result{}, err)
	}
}
