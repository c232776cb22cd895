package vfs

import (
	"context"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// submitter submits operations on behalf of requests, after any coalesced writes (U17). It waits
// with WaitKillable.
type submitter struct {
	ctx       context.Context // ends with the mount
	store     Store
	leases    Leases
	rights    Rights
	kernel    Kernel
	threads   state.Threads
	files     *openFiles
	coalescer *writeCoalescer
	tasks     *state.Tasks
	bypassed  func(sub ids.Subgroup, at hlc.Timestamp, op []byte) // FS.Bypassed

	standalone bool // Config.Standalone
}

// submit submits an operation without waiting for its delivery.
func (s *submitter) submit(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts state.SubmitOptions,
) (call state.Call, err error) {
	if err := state.ReadErr(ctx); err != nil { // op may rest on rows that seemed absent
		return nil, err
	}
	claims, err := s.requiredClaims(ctx, sub, op, data)
	if err == nil {
		err = s.intend(ctx, claims...)
	}
	if err != nil {
		return nil, err
	}
	defer s.release(claims...)
	if err := s.beforeChange(ctx, claims); err != nil {
		return nil, err
	}
	if !state.IsBackground(ctx) {
		if err := s.coalescer.flush(ctx); err != nil {
			return nil, err
		}
	}
	op = s.withAuthor(ctx, sub, op)
	if call, err = s.send(ctx, sub, op, data, opts); err != nil {
		return nil, err
	}
	submitted(ctx)
	return s.repeatIfLeased(ctx, call, sub, op), nil
}

// beforeRemoval calls Kernel.BeforeRemoval if an operation may remove or replace the name of a
// directory.
func (s *submitter) beforeRemoval(ctx context.Context, sub ids.Subgroup, op []byte) (submitted func()) {
	if sub == ids.Namespace {
		if names := namespace.DirNamesRemoved(op); names != nil {
			return s.kernel.BeforeRemoval(ctx, names)
		}
	}
	return func() {}
}

// send passes an operation to the Store.
func (s *submitter) send(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts state.SubmitOptions,
) (call state.Call, err error) {
	defer s.beforeRemoval(ctx, sub, op)()
	err = state.WaitKillable(ctx, func(ctx context.Context) error {
		call, err = s.store.Submit(ctx, sub, op, data, opts)
		return err
	})
	return call, err
}

// trySubmit is like submit, but returns false instead of waiting for an intent or for the Store to take the
// operation. The Store may cork the operation; see SubmitOptions.NoWait.
func (s *submitter) trySubmit(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts state.SubmitOptions,
) (call state.Call, ok bool) {
	if state.ReadErr(ctx) != nil || !s.coalescer.tryFlush() {
		return nil, false
	}
	claims, err := s.requiredClaims(ctx, sub, op, data)
	if err != nil || !s.isSettled(claims) || !s.tryIntend(claims...) {
		return nil, false
	}
	defer s.release(claims...)
	op = s.withAuthor(ctx, sub, op)
	defer s.beforeRemoval(ctx, sub, op)()
	opts.NoWait = true
	call, err = s.store.Submit(ctx, sub, op, data, opts)
	if err != nil {
		return nil, false
	}
	submitted(ctx)
	return s.repeatIfLeased(ctx, call, sub, op), true
}

// submitCorked is like submit, but blocks only if it must, and may leave the operation corked.
func (s *submitter) submitCorked(
	ctx context.Context, sub ids.Subgroup, op, data []byte, opts state.SubmitOptions,
) (state.Call, error) {
	if call, ok := s.trySubmit(ctx, sub, op, data, opts); ok {
		return call, nil
	}
	return s.submit(ctx, sub, op, data, opts)
}

// submitted records that a request has changed something. The request must no longer fail with
// EINTR, after which the program might make the change a second time (U34).
func submitted(ctx context.Context) {
	if c, ok := ctx.(*state.Caller); ok {
		c.SetInterruptible(false)
	}
}

// withAuthor adds the caller of a request to an operation that takes an author and has none. It does not
// modify op.
func (s *submitter) withAuthor(ctx context.Context, sub ids.Subgroup, op []byte) []byte {
	switch c, ok := ctx.(*state.Caller); {
	// The namespace tells by the author which mount makes a change. Without an author, the mount's
	// own leases would refuse the operation.
	case !ok && sub == ids.Namespace && namespace.AuthorOf(op).Node == 0:
		return namespace.WithAuthor(op, ids.Author{Node: s.store.Self(), UID: ids.UnknownUID})
	case !ok:
	case sub == ids.Namespace && namespace.TakesAuthor(op):
		return namespace.WithAuthor(op, c.Author())
	case sub != ids.Namespace && contents.TakesAuthor(op):
		return contents.WithAuthor(append(make([]byte, 0, len(op)+16), op...), c.Author())
	}
	return op
}

// do submits an operation and waits for its result. If the operation changes a file's contents, do
// also waits until other kernels have dropped the old contents.
func (s *submitter) do(ctx context.Context, sub ids.Subgroup, op []byte) (state.Result, error) {
	call, err := s.submit(ctx, sub, op, nil, state.SubmitOptions{})
	if err != nil {
		return state.Result{}, err
	}
	res, err := s.await(ctx, call, sub, op)
	if err != nil {
		return res, err
	}
	if err := s.afterOp(ctx, sub, op); err != nil {
		s.bypassed(sub, res.Timestamp, op) // the kernel assumes that the operation has failed
		return res, err
	}
	return res, nil
}

// await waits for the result of an operation.
func (s *submitter) await(ctx context.Context, call state.Call, sub ids.Subgroup, op []byte) (state.Result, error) {
	res, err := state.Await(ctx, call)
	// The request will fail, so the kernel assumes that nothing has changed. If the operation takes
	// effect all the same, the kernel's caches must be told.
	if errs.KindOf(err) == errs.Interrupted && !state.IsBackground(ctx) {
		s.tasks.Start(func() {
			if res, err := call.Wait(s.ctx); err == nil && res.Kind == errs.OK {
				s.bypassed(sub, res.Timestamp, op)
			}
		})
	}
	return res, state.FailureOf(res, err)
}

// Submit submits an operation for which the kernel has sent no request, and does not wait for its
// delivery. The operation follows all calls that this mount has answered. If ctx is a Caller, that
// caller is the author. Once the operation has taken effect, call Bypassed and Announce, unless the
// operation changes nothing that a kernel caches.
func (fs *FS) Submit(ctx context.Context, sub ids.Subgroup, op, data []byte) (state.Call, error) {
	claims, err := fs.ops.allClaims(ctx, sub, op)
	if err == nil {
		err = fs.ops.intend(ctx, claims...)
	}
	if err != nil {
		return nil, err
	}
	release := func() { fs.ops.release(claims...) }
	if err := fs.ops.beforeChange(ctx, claims); err != nil {
		release()
		return nil, err
	}
	opts := state.SubmitOptions{Buffered: true}
	if len(data) > 0 {
		decoded, _ := contents.Decode(op)
		write, _ := decoded.(contents.Write)
		opts.Off = write.Off
	}
	call, err := fs.ops.submit(ctx, sub, op, data, opts)
	call = inOrder(call)
	if err == nil && len(data) > 0 {
		// A write may wait for its chunk for longer than an unused intent is kept.
		call.Then(func() { fs.store.Scheduler().Go(release) })
	} else {
		release()
	}
	return call, err
}

// Do is like Submit, and waits for the result. It fails if the state machine refuses the operation.
func (fs *FS) Do(ctx context.Context, sub ids.Subgroup, op []byte) (state.Result, error) {
	return fs.ops.do(ctx, sub, op)
}

// Sync waits until all changes that have returned, and all completed operations on subs, are durable on
// every replica.
func (fs *FS) Sync(ctx context.Context, subs ...ids.Subgroup) error {
	mark := fs.losses.Mark()
	if err := fs.coalescer.flush(ctx); err != nil {
		return err
	}
	if err := state.WaitKillable(ctx, func(ctx context.Context) error { return fs.store.Sync(ctx, subs...) }); err != nil {
		return err
	}
	fs.losses.Synced(mark)
	return nil
}
