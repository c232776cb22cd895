package hub

import (
	"context"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/shards/router"
)

// windowBytes is the data in flight from which more must wait (HB7). It admits three batches of
// 256 KiB: one each on its way, being applied, and being acknowledged.
const windowBytes = 640 << 10

// window counts the data that the sessions have in flight.
type window struct {
	bytes int
	freed tasks.Signal
}

func (h *Hub) reserve(ctx context.Context, size int) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	w := &h.window
	err := h.sched.Until(ctx, &h.mu, &w.freed, func() bool { return size == 0 || w.bytes < windowBytes })
	if err == nil {
		w.bytes += size
	}
	return err
}

func (h *Hub) release(size int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.window.bytes -= size
	if h.window.bytes < windowBytes {
		h.window.freed.Broadcast()
	}
}

// submit passes an operation to the router, and waits only for room.
func (h *Hub) submit(ctx context.Context, op *streams.Op, data []byte) (call *router.Call, err error) {
	size := len(data)
	encoded := op.Encode()
	if err := h.reserve(ctx, size); err != nil {
		return nil, err
	}
	err = h.patiently(ctx, func() error {
		call, err = h.router.Programs().Submit(ctx, h.subgroup(op.Stream), encoded, data, router.SubmitOptions{})
		return err
	})
	if err != nil {
		h.release(size)
	}
	return call, err
}

func (s *localSession) Submit(
	ctx context.Context, op *streams.Op, data []byte, done func(streams.Result, error),
) error {
	if err := s.check(op, data); err != nil {
		return err
	}
	h := s.hub
	id := op.Stream
	code := op.Code
	size := len(data)
	var call *router.Call
	err := s.run(ctx, func(ctx context.Context) (err error) {
		if code == streams.Join || code == streams.Delete || code == streams.Create && op.Replace {
			err = h.evictNow(ctx, id)
		}
		if err == nil {
			call, err = h.submit(ctx, op, data)
		}
		if errs.KindOf(err) == errs.Unavailable { // the root group's engine has stopped
			s.Close()
		}
		return err
	})
	if err != nil {
		return err
	}
	if code == streams.Join || code == streams.Leave && op.Member == s.self && !op.Ready {
		s.setJoined(id, code == streams.Join)
	}
	stop := s.onEnd(func() { done(streams.Result{}, errEnded) })
	call.Then(func() {
		h.release(size)
		result, err := outcome(call, id, code)
		if errs.KindOf(err) == errs.Unavailable {
			s.Close()
		}
		if stop() {
			done(result, err)
		}
	})
	return nil
}

// check explains what the state machine would only call invalid.
func (s *localSession) check(op *streams.Op, data []byte) error {
	switch {
	case len(data) > streams.MaxData:
		return tooLarge("the data", len(data), streams.MaxData)
	case len(op.Spec) > streams.MaxSpec:
		return tooLarge("the specification", len(op.Spec), streams.MaxSpec)
	case len(op.Info) > streams.MaxInfo:
		return tooLarge("the description of the member", len(op.Info), streams.MaxInfo)
	case op.Code == streams.Join && op.Member != s.self:
		return errs.New(errs.Invalid, "session %v cannot join stream %v as %v", s.self, op.Stream, op.Member)
	}
	return streams.CheckName(op.Stream.Name)
}

func tooLarge(what string, size, limit int) error {
	return errs.New(errs.TooLarge, "%s has %d bytes, and the limit is %d", what, size, limit)
}

// setJoined records a submitted Join or Leave of the session. If it has ended meanwhile, it leaves.
func (s *localSession) setJoined(id streams.ID, joined bool) {
	h := s.hub
	h.mu.Lock()
	ended := tasks.Closed(s.done)
	switch {
	case ended:
	case joined:
		s.joined[id] = true
	default:
		delete(s.joined, id)
	}
	h.mu.Unlock()
	if ended && joined {
		h.sched.Go(func() { _ = h.evict(h.ctx, eviction{id, s.self}) }) // it fails only if the hub stops
	}
}

// outcome returns the result of a call that is done. It fails with errs.Unavailable if that is
// unknown.
func outcome(call *router.Call, id streams.ID, code streams.Code) (streams.Result, error) {
	r, err := call.Wait(context.Background())
	switch kind := errs.KindOf(err); {
	case kind == errs.NoSpace || kind == errs.TooLarge: // the gateway has refused it
		return streams.Result{}, err
	case err != nil:
		return streams.Result{}, errEnded
	case r.Kind == errs.NotFound:
		return streams.Result{}, errs.New(r.Kind, "stream %v does not exist", id)
	case r.Kind == errs.Lost:
		return streams.Result{}, streams.LostError(id)
	case r.Kind == errs.NoSpace:
		return streams.Result{}, errs.New(r.Kind, "the disk of a node is nearly full: dfs status says which")
	case r.Kind != errs.OK:
		return streams.Result{}, errs.New(r.Kind, "stream %v: %v: %v", id, code, r.Kind)
	}
	return streams.DecodeResult(r.Body)
}
