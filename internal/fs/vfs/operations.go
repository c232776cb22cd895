package vfs

import (
	"cmp"
	"context"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// operations makes the direct operations of requests: it gets the intents and the rights for an operation,
// names its author, and passes it to the Store. It waits with WaitKillable.
type operations struct {
	ctx      context.Context // ends with the mount
	store    Store
	leases   Leases
	rights   Rights
	kernel   Kernel
	threads  state.Threads
	files    *openFiles
	tasks    *state.Tasks
	bypassed func(sub ids.Subgroup, at hlc.Timestamp, op []byte) // FS.Bypassed

	standalone bool // Config.Standalone
}

// send submits an operation without waiting for its delivery.
func (s *operations) send(ctx context.Context, sub ids.Subgroup, op []byte) (call state.Call, err error) {
	if err := state.ReadErr(ctx); err != nil { // op may rest on rows that seemed absent
		return nil, err
	}
	claims, err := s.requiredClaims(ctx, sub, op)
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
	op = s.withAuthor(ctx, sub, op)
	if call, err = s.pass(ctx, sub, op, state.MakerOf(ctx)); err != nil {
		return nil, err
	}
	submitted(ctx)
	return s.repeatIfLeased(ctx, call, sub, op), nil
}

// beforeRemoval calls Kernel.BeforeRemoval if an operation may remove or replace the name of a
// directory.
func (s *operations) beforeRemoval(ctx context.Context, sub ids.Subgroup, op []byte) (submitted func()) {
	if sub == ids.Namespace {
		if names := namespace.DirNamesRemoved(op); names != nil {
			return s.kernel.BeforeRemoval(ctx, names)
		}
	}
	return func() {}
}

// pass passes an operation to the Store.
func (s *operations) pass(ctx context.Context, sub ids.Subgroup, op []byte, maker state.Maker) (call state.Call, err error) {
	defer s.beforeRemoval(ctx, sub, op)()
	err = state.WaitKillable(ctx, func(ctx context.Context) error {
		call, err = s.store.Submit(ctx, sub, op, state.SubmitOptions{Maker: maker})
		return err
	})
	return call, err
}

// trySend is like send, but fails with errs.Busy instead of waiting for an intent or for the Store to take
// the operation. The Store may cork the operation; see SubmitOptions.NoWait.
func (s *operations) trySend(ctx context.Context, sub ids.Subgroup, op []byte) (state.Call, error) {
	if state.ReadErr(ctx) != nil {
		return nil, errs.Busy
	}
	claims, err := s.requiredClaims(ctx, sub, op)
	if err != nil || !s.isSettled(claims) || !s.tryIntend(claims...) {
		return nil, errs.Busy
	}
	defer s.release(claims...)
	op = s.withAuthor(ctx, sub, op)
	defer s.beforeRemoval(ctx, sub, op)()
	call, err := s.store.Submit(ctx, sub, op, state.SubmitOptions{Maker: state.MakerOf(ctx), NoWait: true})
	if err != nil {
		return nil, err
	}
	submitted(ctx)
	return s.repeatIfLeased(ctx, call, sub, op), nil
}

// sendCorked is like send, but blocks only if it must, and may leave the operation corked.
func (s *operations) sendCorked(ctx context.Context, sub ids.Subgroup, op []byte) (state.Call, error) {
	if call, err := s.trySend(ctx, sub, op); errs.KindOf(err) != errs.Busy {
		return call, err
	}
	return s.send(ctx, sub, op)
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
func (s *operations) withAuthor(ctx context.Context, sub ids.Subgroup, op []byte) []byte {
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
func (s *operations) do(ctx context.Context, sub ids.Subgroup, op []byte) (state.Result, error) {
	call, err := s.send(ctx, sub, op)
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
func (s *operations) await(ctx context.Context, call state.Call, sub ids.Subgroup, op []byte) (state.Result, error) {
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
// operation changes nothing that a kernel caches. Only a contents.Write has data.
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
	if len(data) > 0 {
		return fs.postEncoded(ctx, op, data, release)
	}
	defer release()
	call, err := fs.ops.send(ctx, sub, op)
	return inOrder(call), err
}

// postEncoded implements Submit for a write, and calls release once the write has left the outbox. A write
// may wait for its chunk for longer than an unused intent is kept.
func (fs *FS) postEncoded(ctx context.Context, encoded, data []byte, release func()) (call state.Call, err error) {
	defer func() {
		if err != nil {
			release()
		}
	}()
	op, err := contents.Decode(encoded)
	write, ok := op.(contents.Write)
	if !ok {
		return nil, cmp.Or[error](err, errs.Invalid)
	}
	if err := fs.writeBack.AwaitCreated(ctx, write.Ino); err != nil {
		return nil, err
	}
	room, err := fs.outbox.Reserve(ctx, &fs.commandWrites, write.Ino, 0, len(data))
	defer room.Release()
	if err := cmp.Or(err, state.ReadErr(ctx)); err != nil {
		return nil, err
	}
	entry := outbox.Write{
		File: &fs.commandWrites, Ino: write.Ino, Off: write.Off, Data: data, Quota: write.Quota,
		Begins: contents.Begins(encoded), Buffered: true,
		Delivered: func(state.Result) { fs.store.Scheduler().Go(release) },
	}
	if c, ok := ctx.(*state.Caller); ok {
		entry.Author = c.Author()
	}
	if call, err = fs.outbox.Write(ctx, entry); err == nil {
		submitted(ctx)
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
	if err := state.WaitKillable(ctx, func(ctx context.Context) error { return fs.store.Sync(ctx, subs...) }); err != nil {
		return err
	}
	fs.losses.Synced(mark)
	return nil
}
