package socket

import (
	"bytes"
	"context"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
)

// A submission is an operation that the server has received.
type submission struct {
	id       uint64
	cost     charge
	op, data []byte
}

// expired makes a Submit fail if it would block.
var expired = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// onSubmit passes an operation to the session, directly unless that would block. Otherwise it and
// its successors wait in the backlog, so that other requests are still served.
func (a *agent) onSubmit(f frame) error {
	d := codec.NewDecoder(f.body)
	s := submission{id: f.id, op: d.Bytes(maxBody), data: d.Take(d.Len())}
	err := finish(&d)
	if err != nil {
		return err
	}
	a.mu.Lock()
	s.cost, err = a.admitLocked(f)
	direct := len(a.backlog) == 0
	a.mu.Unlock()
	if err != nil || direct && a.submit(expired, s) {
		return err
	}
	s.op = bytes.Clone(s.op)
	s.data = bytes.Clone(s.data)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.backlog = append(a.backlog, s)
	if len(a.backlog) == 1 {
		a.running.Go(a.submitBacklog)
	}
	return nil
}

// submitBacklog submits the backlog in order, until it is empty.
func (a *agent) submitBacklog() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for len(a.backlog) > 0 && a.ctx.Err() == nil {
		s := a.backlog[0]
		a.mu.Unlock()
		a.submit(a.ctx, s)
		a.mu.Lock()
		a.backlog[0] = submission{}
		a.backlog = a.backlog[1:]
	}
}

// submit reports false if ctx has ended before the session took the operation.
func (a *agent) submit(ctx context.Context, s submission) bool {
	op, err := streams.DecodeOp(s.op)
	id := s.id
	cost := s.cost
	stream := op.Stream
	done := func(r streams.Result, err error) {
		k, body := outcome(r.Encode(), err)
		a.mu.Lock()
		defer a.mu.Unlock()
		a.received.remove(cost)
		a.queueLocked(k, id, body)
		if err != nil || !a.aboutToPushLocked(stream, &r) {
			a.flushLaterLocked() // the caller may be an event loop
		}
	}
	if err == nil {
		err = a.session.Submit(ctx, &op, s.data, done)
	}
	if err != nil && errs.KindOf(err) == errs.Interrupted {
		return false
	}
	if err != nil {
		done(streams.Result{}, err)
	}
	return true
}
