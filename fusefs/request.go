package fusefs

import (
	"context"
	"errors"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// caller returns the context of a request. The handler must defer end.
func (f *filesystem) caller(signal <-chan struct{}, h *fuse.InHeader) *state.Caller {
	return f.callerWithin(f.ctx, signal, h)
}

// callerWithin is like caller, but mount takes the place of the mount's context.
func (f *filesystem) callerWithin(mount context.Context, signal <-chan struct{}, h *fuse.InHeader) *state.Caller {
	c := f.fs.Callers.New(mount, signal, state.Origin{Request: h.Unique, Thread: h.Pid, UID: h.Uid, GID: h.Gid})
	c.SetInterruptible(conn.IsInterruptible(h.Opcode))
	return c
}

// end finishes a request that is about to be answered with a status. If one of its reads has failed, the
// handler may have taken a row for absent, so end replaces the status with that error. A handler that hands
// out a node or a handle must check ctx.ReadErr before it does so.
func (f *filesystem) end(ctx *state.Caller, code *fuse.Status) {
	if err := ctx.ReadErr(); err != nil && *code != conn.StatusLater && *code != status(state.KindOf(err)) {
		*code = f.toStatus("read", err)
	}
	ctx.End()
}

// node returns the node with the given ID, or errs.Stale.
func (f *filesystem) node(id uint64) (*node, error) {
	if n := f.nodes.find(id); n != nil {
		return n, nil
	}
	return f.adopt(nodeID(id))
}

var errReadOnlyMount = errs.New(errs.ReadOnly, "the mount is read-only")

// mutableNode returns the node that a request is about to modify. It fails with errs.ReadOnly
// unless the node is live (U4) and the mount is writable, and like vfs.FS.BeginChange.
func (f *filesystem) mutableNode(ctx *state.Caller, id uint64) (*node, error) {
	n, err := f.writableNode(id)
	if err != nil {
		return nil, err
	}
	return n, f.fs.BeginChange(ctx, n.Ino)
}

// shrinkingNode is mutableNode for a request that takes a name or bytes away; see vfs.FS.BeginRemoval. It sets r.Ino.
func (f *filesystem) shrinkingNode(ctx *state.Caller, id uint64, r losses.Removal) (*node, error) {
	n, err := f.writableNode(id)
	if err != nil {
		return nil, err
	}
	r.Ino = n.Ino
	return n, f.fs.BeginRemoval(ctx, r)
}

// mutableFile is shrinkingNode for a request that truncates, and otherwise mutableNode.
func (f *filesystem) mutableFile(ctx *state.Caller, id uint64, truncates bool) (*node, error) {
	if truncates {
		return f.shrinkingNode(ctx, id, losses.Removal{})
	}
	return f.mutableNode(ctx, id)
}

func (f *filesystem) writableNode(id uint64) (*node, error) {
	if f.cfg.ReadOnly {
		return nil, errReadOnlyMount
	}
	n, err := f.node(id)
	if err == nil && !n.live() {
		return nil, errs.New(errs.ReadOnly, "history is read-only")
	}
	return n, err
}

// toStatus converts the result of the request named what to a FUSE status. It logs unexpected
// errors, because the application sees only EIO (U1).
func (f *filesystem) toStatus(what string, err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	if err == state.ErrPostponed {
		return conn.StatusPostponed
	}
	k := state.KindOf(err)
	if k == errs.IO || k == errs.Corrupt || k == errs.Unavailable {
		f.log.Warn("request failed", "request", what, "error", err)
	}
	return status(k)
}

// An answer turns the outcome of a change, of type T, into the body of a reply, of type Out. All functions
// are optional.
type answer[T, Out any] struct {
	what string // the name of the request, for the log
	// fill gets the outcome, and returns the error for the application. It must not block.
	fill func(ctx context.Context, outcome T, err error, out *Out) error
	// retry is called if fill returns errRetry, and may block.
	retry func(ctx *state.Caller, out *Out) error
	// undo is called if the request has succeeded but the kernel does not learn of that, because the
	// caller was killed. It must not block.
	undo func(outcome T, out *Out)
	// keepError is called if the kernel does not learn the error of retry, for the same reason. It must not block.
	keepError func()
}

var errRetry = errors.New("the request needs more steps")

// none is the outcome of a change that only succeeds or fails, and the body of its reply.
type none = struct{}

// send finishes the handler of a request that has started the change p. If the request still occupies a
// reader, the reply is sent from a callback. Otherwise send waits, and fills out.
func (a answer[T, Out]) send(f *filesystem, ctx *state.Caller, h *fuse.InHeader, p vfs.Pending[T], out *Out) fuse.Status {
	durable := f.syncsChanges() && h.Opcode != conn.OpFlush && h.Opcode != conn.OpFsync
	if !durable && !p.Done() && f.conn.ReplyLater(h, ctx.Done()) {
		a.sendLater(f, *h, p, ctx.KeepChanges())
		return conn.StatusLater
	}
	outcome, err := p.Wait(ctx)
	if a.fill != nil {
		err = a.fill(ctx, outcome, err, out)
	}
	if err == errRetry {
		err = a.retry(ctx, out)
	}
	if durable && err == nil {
		if err = f.syncChange(ctx); err != nil && a.undo != nil {
			a.undo(outcome, out)
		}
	}
	return f.toStatus(a.what, err)
}

// syncsChanges reports whether changes of names and attributes must be durable when they return. The kernel
// ignores dirsync on FUSE, and for sync only marks the writes.
func (f *filesystem) syncsChanges() bool {
	return f.cfg.Flags.Has(unix.MS_SYNCHRONOUS | unix.MS_DIRSYNC)
}

// syncChange waits until the change that a request has made is durable.
func (f *filesystem) syncChange(ctx *state.Caller) error {
	ctx.SetInterruptible(false)
	return f.fs.Sync(ctx, ids.Namespace)
}

func (a answer[T, Out]) sendLater(f *filesystem, h fuse.InHeader, p vfs.Pending[T], endChanges func()) {
	p.Then(func(outcome T, err error) (reported bool) {
		endChanges()
		out := new(Out)
		if a.fill != nil {
			err = a.fill(f.ctx, outcome, err, out) // the connection answers a killed caller
		}
		if err != errRetry {
			return a.reply(f, h.Unique, outcome, err, out)
		}
		f.fs.Tasks.Start(func() {
			signal := make(chan struct{})
			h := h
			close(signal) // no INTERRUPT can reach the retry, so watch the caller from the start
			ctx := f.caller(signal, &h)
			defer ctx.End()
			err := index.Outcome(ctx, a.retry(ctx, out))
			if !a.reply(f, h.Unique, outcome, err, out) && err != nil && a.keepError != nil {
				a.keepError()
			}
		})
		return true
	})
}

func (a answer[T, Out]) reply(f *filesystem, unique uint64, outcome T, err error, out *Out) (replied bool) {
	replied = f.conn.Reply(unique, f.toStatus(a.what, err), conn.BytesOf(out)...)
	if !replied && err == nil && a.undo != nil {
		a.undo(outcome, out)
	}
	return replied
}

// sendStatus is answer.send for a reply without a body.
func (f *filesystem) sendStatus(what string, ctx *state.Caller, h *fuse.InHeader, p vfs.Pending[none]) fuse.Status {
	return answer[none, none]{what: what}.send(f, ctx, h, p, nil)
}
