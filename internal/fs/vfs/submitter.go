package vfs

import (
	"context"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// submitter submits operations on behalf of requests, after any coalesced writes (U17). It waits
// with WaitKillable.
type submitter struct {
	ctx       context.Context // ends with the mount
	store     Writer
	coalescer *writeCoalescer
	tasks     *Tasks
	bypassed  func(sub ids.Subgroup, at hlc.Timestamp, op []byte) // FS.Bypassed

	nameChanges atomic.Uint64 // see FS.NameChanges
}

// submit submits an operation without waiting for its delivery.
func (s *submitter) submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (call Call, err error) {
	if err := readErr(ctx); err != nil { // op may rest on rows that seemed absent
		return nil, err
	}
	if !IsBackground(ctx) {
		if err := s.coalescer.flush(ctx); err != nil {
			return nil, err
		}
	}
	op = withAuthor(ctx, sub, op)
	err = WaitKillable(ctx, func(ctx context.Context) error {
		call, err = s.store.Submit(ctx, sub, op, data...)
		return err
	})
	if err == nil {
		submitted(ctx)
	}
	return call, err
}

// trySubmit is the non-blocking form of submit. The operation may be corked; see Writer.TrySubmit.
func (s *submitter) trySubmit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (call Call, ok bool) {
	if readErr(ctx) != nil || !s.coalescer.tryFlush() {
		return nil, false
	}
	if call, ok = s.store.TrySubmit(sub, withAuthor(ctx, sub, op), data...); ok {
		submitted(ctx)
	}
	return call, ok
}

// submitCorked is like submit, but blocks only if it must, and may leave the operation corked.
func (s *submitter) submitCorked(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (Call, error) {
	if call, ok := s.trySubmit(ctx, sub, op, data...); ok {
		return call, nil
	}
	return s.submit(ctx, sub, op, data...)
}

// submitted records that a request has changed something, so that EINTR is no longer a true answer (U34).
func submitted(ctx context.Context) {
	if c, ok := ctx.(*Caller); ok {
		c.SetInterruptible(false)
	}
}

// withAuthor adds the caller of a request to an operation that takes an author and has none. It does not
// modify op.
func withAuthor(ctx context.Context, sub ids.Subgroup, op []byte) []byte {
	switch c, ok := ctx.(*Caller); {
	case !ok:
	case sub == ids.Namespace && namespace.TakesAuthor(op):
		return namespace.WithAuthor(op, c.Author())
	case sub != ids.Namespace && contents.TakesAuthor(op):
		return contents.WithAuthor(append(make([]byte, 0, len(op)+16), op...), c.Author())
	}
	return op
}

// do submits an operation and waits for its result.
func (s *submitter) do(ctx context.Context, sub ids.Subgroup, op []byte) (Result, error) {
	call, err := s.submit(ctx, sub, op)
	if err != nil {
		return Result{}, err
	}
	return s.await(ctx, call, sub, op)
}

// await waits for the result of an operation.
func (s *submitter) await(ctx context.Context, call Call, sub ids.Subgroup, op []byte) (Result, error) {
	res, err := Await(ctx, call)
	if errs.KindOf(err) == errs.Interrupted && !IsBackground(ctx) { // the kernel assumes that it failed
		s.tasks.Start(func() {
			if res, err := call.Wait(s.ctx); err == nil && res.Kind == errs.OK {
				s.bypassed(sub, res.Timestamp, op)
			}
		})
	}
	return res, s.completed(sub, res, err)
}

// completed must be called before the kernel learns the outcome of an operation. It returns why the
// operation failed, or nil.
func (s *submitter) completed(sub ids.Subgroup, res Result, err error) error {
	if sub == ids.Namespace {
		s.nameChanges.Add(1)
	}
	if err == nil && res.Kind != errs.OK {
		return res.Kind
	}
	return err
}

// Submit submits an operation, after all that this mount has answered, without waiting for its delivery.
// If ctx is a Caller, that is its author. Call Bypassed once it has taken effect, unless it changes
// nothing that the kernel caches.
func (fs *FS) Submit(ctx context.Context, sub ids.Subgroup, op []byte, data ...[]byte) (Call, error) {
	return fs.ops.submit(ctx, sub, op, data...)
}

// Do is like Submit, and waits for the result. It fails if the state machine refuses the operation.
func (fs *FS) Do(ctx context.Context, sub ids.Subgroup, op []byte) (Result, error) {
	return fs.ops.do(ctx, sub, op)
}

// Sync waits until all submitted operations, and all completed operations on subs, are durable on
// every replica.
func (fs *FS) Sync(ctx context.Context, subs ...ids.Subgroup) error {
	return WaitKillable(ctx, func(ctx context.Context) error { return fs.store.Sync(ctx, subs...) })
}
