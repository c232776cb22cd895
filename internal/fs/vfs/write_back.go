package vfs

import (
	"context"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Within a burst, the mount queues changes under exclusive leases instead of waiting for their
// delivery; see outbox.WriteBack. The outbox keeps syncs and other changes behind the queued ones, so
// those paths need no special care. Only reads have to know of the queue (state.Draft).

// queue queues a change if the change is part of a burst and the leases allow it. If ok is false,
// the caller must submit the change.
func (fs *FS) queue(ctx *state.Caller, c outbox.Step) (_ state.Result, ok bool, err error) {
	if fs.bursts == nil || fs.stopping.Load() || ctx.ReadErr() != nil || !fs.bursts.count(ctx) {
		return state.Result{}, false, nil
	}
	switch c.Op.(type) {
	case namespace.Rename, namespace.Rmdir:
		defer fs.kernel.BeforeRemoval(ctx, c.Op.Footprint().Removed)()
	}
	c.Author = ctx.Author()
	c.Maker = state.MakerOf(ctx)
	outcome, ok, err := fs.writeBack.Queue(ctx, c)
	if ok && outcome.Kind == errs.OK {
		thread := ctx.Thread
		// The kernel expires the attributes that a thread's request has changed, but only if the
		// request succeeds. The request for a link may still fail after this point.
		if _, links := c.Op.(namespace.Link); links {
			thread = 0
		}
		fs.onQueued(ctx, thread, ids.Namespace, outcome.Op)
		if fs.stopping.Load() { // FinalFlush may have drained the queue before this change
			err = fs.leases.Drain(ctx)
		}
	}
	res := state.Result{Kind: outcome.Kind, Body: outcome.Body}
	return res, ok || err != nil, state.FailureOf(res, err)
}

// onQueued invalidates the caches for a queued operation, as the Store's events do for a submitted
// operation.
func (fs *FS) onQueued(ctx context.Context, thread uint32, sub ids.Subgroup, op []byte) {
	submitted(ctx)
	fs.OnAcknowledge(sub)
	fs.kernel.OnQueued(thread, sub, op)
}

// change queues or submits an operation on the namespace. finish is as for start.
func change[T any](ctx *state.Caller, fs *FS, op namespace.Op, finish func(state.Result, error) (T, error)) Pending[T] {
	if res, ok, err := fs.queue(ctx, outbox.Step{Op: op}); ok {
		return finished(finish(res, err))
	}
	return start(ctx, fs, ids.Namespace, op.Encode(), finish)
}

// queueWrite queues a write by the creator of a file, and reports whether it could.
func (fs *FS) queueWrite(ctx index.Scope, w Write) bool {
	h := w.Handle
	if !h.fills.Load() {
		return false
	}
	if w.Sync || ctx.ReadErr() != nil || !fs.writeBack.Write(h.File.Ino, w.Off, w.Data) {
		h.fills.Store(false)
		return false
	}
	h.advanceRun(runWrote, 0)
	fs.onQueued(ctx, 0, fs.store.DataShard(h.File.Ino), contents.Write{Ino: h.File.Ino}.Encode())
	return true
}

// queueTimes queues a change of a regular file's times, and reports whether it could.
func (fs *FS) queueTimes(ctx *state.Caller, f *File, c *AttrChange) bool {
	if _, queued := fs.writeBack.QueuedAttr(f.Ino); !queued || ctx.ReadErr() != nil || !fs.bursts.count(ctx) ||
		!fs.writeBack.SetTimes(f.Ino, c.Atime, c.Mtime) {
		return false
	}
	fs.onQueued(ctx, 0, fs.store.DataShard(f.Ino), timesOp(f, c))
	return true
}
