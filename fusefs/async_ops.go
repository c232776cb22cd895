package fusefs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"syscall"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// replyFunc sends a request's status and, if that is OK, the reply body. It returns false if the
// request has already been answered, for example because its caller was killed.
type replyFunc func(status fuse.Status, body ...byte) (replied bool)

// begin starts a request whose reply will be sent from a completion callback on the engine's event
// loop. If the request would have to wait for anything but delivery, begin does nothing and returns
// false.
func (f *filesystem) begin(h header, request []byte, reply replyFunc) bool {
	if f.cfg.ReadOnly {
		return false
	}
	switch h.opcode {
	case opSetattr:
		return f.beginSetAttr(request, reply)
	case opMkdir:
		return f.beginMkdir(request, reply)
	case opCreate:
		return f.beginCreate(request, reply)
	case opRename:
		return f.beginRename(request, reply)
	case opUnlink:
		return f.beginRemoval("unlink", request, reply, func(parent ids.Ino, name string) []byte {
			return namespace.Unlink{Parent: parent, Name: name}.Encode()
		})
	case opRmdir:
		return f.beginRemoval("rmdir", request, reply, func(parent ids.Ino, name string) []byte {
			return namespace.Rmdir{Parent: parent, Name: name}.Encode()
		})
	case opFsync, opFlush:
		return f.beginFsyncOrFlush(h, request[inHeaderSize:], reply)
	}
	return false
}

// beginChange submits an operation without blocking, and reports whether it could. On completion it
// calls end, which must reply and return the replyFunc's result.
func (f *filesystem) beginChange(sub ids.Subgroup, op []byte, end func(vfs.Result, error) (replied bool)) bool {
	if !f.coalescer.tryFlush() {
		return false
	}
	call, ok := f.store.TrySubmit(sub, op)
	if !ok {
		return false
	}
	call.Then(func() {
		res, err := call.Wait(context.Background()) // already complete
		f.ops.completed(sub)
		if err == nil && res.Kind != errs.OK {
			err = res.Kind
		}
		if !end(res, err) && err == nil && f.notifier != nil {
			f.notifier.onApply(sub, 0, op) // the kernel assumes that it failed
		}
	})
	return true
}

// beginSetAttr is the asynchronous SetAttr, for changes that need one operation and do not
// truncate.
func (f *filesystem) beginSetAttr(request []byte, reply replyFunc) bool {
	in, _, ok := parse[fuse.SetAttrIn](request, 0)
	if !ok || in.Valid&fuse.FATTR_SIZE != 0 || f.pages.revalidator.of(in.Pid) != nil ||
		in.Valid&(fuse.FATTR_ATIME|fuse.FATTR_ATIME_NOW) != 0 && f.atimes.count.Load() > 0 {
		return false
	}
	n, err := f.mutableNode(in.NodeId)
	if err != nil || !f.store.CanReadLatest(ids.Namespace) {
		return false
	}
	r, sub := f.store.Applied(ids.Namespace), ids.Namespace
	inode, err := namespace.Stat(r, n.ino)
	regular := inode.Type() == namespace.Regular
	if err != nil || regular && maySet(&inode, in.Valid) != nil {
		return false
	}
	// The reply has the file's size, and an operation in another group says nothing about that.
	if regular && !f.store.Local() && !(n.file().writes.idle() && f.store.CanReadLatest(f.store.DataShard(n.ino))) {
		return false
	}
	names := namespaceSetAttr(&in, n.ino, regular)
	if in.Valid&fuse.FATTR_KILL_SUIDGID != 0 {
		names.Valid |= privilegesToKill(r, n.ino, &inode, &in.Caller)
	}
	op := names.Encode()
	var times []byte
	if regular {
		times = timesOp(n, &in)
	}
	if (times == nil) == (names.Valid == 0) { // zero or two operations
		return false
	}
	if times != nil {
		sub, op = f.store.DataShard(n.ino), times
	}
	op = withAuthor(sub, op, f.authorOf(&in.InHeader))
	var out fuse.AttrOut
	if f.pipelineSetAttr(n, &in, sub, op, &out.Attr) {
		reply(fuse.OK, bytesOf(&out)...)
		return true
	}
	return f.beginChange(sub, op, func(res vfs.Result, err error) bool {
		if err == nil && sub == ids.Namespace {
			var changed namespace.InodeResult
			changed, err = namespace.DecodeInodeResult(res.Body)
			inode = changed.Inode
		} else if err == nil && n.file().attrs.used.Load() {
			inode, err = namespace.Stat(f.store.Applied(ids.Namespace), n.ino)
		}
		if err != nil {
			return reply(f.toStatus("setattr", staleIfMissing(n, err)))
		}
		var a contents.Attr
		if regular {
			a, _ = contents.Stat(f.store.Applied(f.store.DataShard(n.ino)), n.ino)
			n.kernel.lowerSize(a.Size) // the kernel always accepts the size in this reply
		}
		f.mergeAttr(n, &inode, a, &out.Attr)
		return reply(fuse.OK, bytesOf(&out)...)
	})
}

// beginMkdir is the asynchronous Mkdir.
func (f *filesystem) beginMkdir(request []byte, reply replyFunc) bool {
	in, names, ok := parse[fuse.MkdirIn](request, 1)
	if !ok {
		return false
	}
	op := newDir(&in, names[0])
	if f.fillCreate(&in.InHeader, &op) != nil {
		return false
	}
	encoded := namespace.WithAuthor(op.Encode(), f.authorOf(&in.InHeader))
	return f.beginChange(ids.Namespace, encoded, func(res vfs.Result, err error) bool {
		var out fuse.EntryOut
		if err == nil {
			err = f.createdEntry(res, dentry{in.NodeId, op.Name}, &out)
		}
		replied := reply(f.toStatus("mkdir", err), bytesOf(&out)...)
		if !replied && err == nil {
			f.Forget(out.NodeId, 1)
		}
		return replied
	})
}

// beginCreate is the asynchronous Create.
func (f *filesystem) beginCreate(request []byte, reply replyFunc) bool {
	in, names, ok := parse[fuse.CreateIn](request, 1)
	if !ok {
		return false
	}
	op := newFile(&in, names[0])
	if f.fillCreate(&in.InHeader, &op) != nil {
		return false
	}
	finish := func(status fuse.Status, out *fuse.CreateOut) bool {
		replied := reply(status, bytesOf(out)...)
		if !replied && status.Ok() {
			f.tasks.Start(func() { // Release may block on another process's writes
				f.Release(nil, &fuse.ReleaseIn{Fh: out.Fh})
				f.Forget(out.NodeId, 1)
			})
		}
		return replied
	}
	createDone := f.reaper.trackCreate()
	encoded := namespace.WithAuthor(op.Encode(), f.authorOf(&in.InHeader))
	begun := f.beginChange(ids.Namespace, encoded, func(res vfs.Result, err error) bool {
		var out fuse.CreateOut
		if errs.KindOf(err) == errs.Exists && in.Flags&syscall.O_EXCL == 0 { // another node won the race
			signal := make(chan struct{})
			close(signal) // no INTERRUPT can reach the retry, so watch the caller from the start
			f.tasks.Start(func() {
				defer createDone()
				finish(f.Create(signal, &in, op.Name, &out), &out)
			})
			return true
		}
		defer createDone()
		if err == nil {
			err = f.createdEntry(res, dentry{in.NodeId, op.Name}, &out.EntryOut)
		}
		if err != nil {
			return reply(f.toStatus("create", err))
		}
		return finish(f.openCreated(f.ctx, &in, &out), &out) // the loop answers a killed caller
	})
	if !begun {
		createDone()
	}
	return begun
}

// beginRename is the asynchronous Rename, without flags.
func (f *filesystem) beginRename(request []byte, reply replyFunc) bool {
	in, names, ok := parse[struct {
		fuse.InHeader
		Newdir uint64
	}](request, 2)
	if !ok {
		return false
	}
	oldEntry, newEntry := dentry{in.NodeId, names[0]}, dentry{in.Newdir, names[1]}
	from, to := f.nodes.find(oldEntry.parent), f.nodes.find(newEntry.parent)
	if from == nil || !from.live() || to == nil || !to.live() || history.IsReserved(oldEntry.name) ||
		history.IsReserved(newEntry.name) || f.closes.count.Load() > 0 ||
		f.attrLeases.dentries.leased(entryKey{from.ino, oldEntry.name}) ||
		f.attrLeases.dentries.leased(entryKey{to.ino, newEntry.name}) {
		return false
	}
	op := namespace.Rename{OldParent: from.ino, OldName: oldEntry.name, NewParent: to.ino, NewName: newEntry.name,
		UID: in.Uid, GID: in.Gid}
	encoded := namespace.WithAuthor(op.Encode(), f.authorOf(&in.InHeader))
	return f.beginChange(ids.Namespace, encoded, func(res vfs.Result, err error) bool {
		replied := reply(f.toStatus("rename", f.finishRename(res, err, oldEntry, newEntry, 0)))
		if !replied && err == nil {
			_ = f.finishRename(res, nil, newEntry, oldEntry, 0) // the kernel keeps the old name
		}
		return replied
	})
}

// beginRemoval is the asynchronous Unlink and Rmdir.
func (f *filesystem) beginRemoval(what string, request []byte, reply replyFunc, op func(ids.Ino, string) []byte) bool {
	in, names, ok := parse[fuse.InHeader](request, 1)
	if !ok {
		return false
	}
	parent := f.nodes.find(in.NodeId)
	if parent == nil || !parent.live() || f.closes.count.Load() > 0 ||
		// leases expire sooner if the reader keeps reading
		f.attrLeases.dentries.leased(entryKey{parent.ino, names[0]}) {
		return false
	}
	encoded := namespace.WithAuthor(op(parent.ino, names[0]), f.authorOf(&in))
	return f.beginChange(ids.Namespace, encoded, func(_ vfs.Result, err error) bool {
		return reply(f.toStatus(what, f.nameError(names[0], err)))
	})
}

// beginFsyncOrFlush is the asynchronous Fsync and Flush of a live file.
func (f *filesystem) beginFsyncOrFlush(h header, body []byte, reply replyFunc) bool {
	if len(body) < 8 { // both requests start with the handle
		return false
	}
	file := f.handles.get(binary.NativeEndian.Uint64(body))
	if file == nil || file.dir != nil || file.internal || !file.n.live() || !f.coalescer.tryFlush() {
		return false
	}
	if h.opcode == opFlush {
		return f.beginClose(file, reply)
	}
	w := &file.n.file().writes
	upTo := w.lastSeq()
	return f.store.SyncThen(func(err error) {
		if err != nil {
			reply(f.toStatus("fsync", err))
			return
		}
		w.afterDelivery(upTo, func() { f.replyWriteError("fsync", true, file, reply) }) // may wait during a view change
	}, f.store.DataShard(file.n.ino))
}

// beginClose is the asynchronous Flush of a file that has no local lock owners.
func (f *filesystem) beginClose(file *handle, reply replyFunc) bool {
	if file.n.file().lockOwners.count.Load() > 0 {
		return false
	}
	file.n.file().attrs.onClose(file)
	f.closes.closeRun(file, runWrote)
	w := &file.n.file().writes
	w.afterDelivery(w.lastSeq(), func() { f.replyWriteError("close", false, file, reply) })
	return true
}

// replyWriteError replies with the error of earlier writes, if any. If the reply cannot be sent,
// the error is saved for the next call (U7).
func (f *filesystem) replyWriteError(what string, synced bool, file *handle, reply replyFunc) {
	err := file.writeError(synced)
	if !reply(f.toStatus(what, err)) && err != nil {
		file.fail(vfs.KindOf(err))
	}
}

// writeError returns and clears the error of delivered writes through h. If synced is set, as for
// fsync, it includes writes through the file's other handles (U7).
func (h *handle) writeError(synced bool) error {
	w := &h.n.file().writes
	w.idle() // collects the results
	k := h.takeError()
	if synced {
		k = cmp.Or(w.takeSyncError(h), k)
	}
	if k != errs.OK {
		return errs.New(k, "an earlier write failed")
	}
	return nil
}

// parse returns a copy of a request's fixed part, including the header, and the count names that
// follow it. ok is false if the request is too short; the synchronous path then rejects it.
func parse[T any](request []byte, count int) (in T, names []string, ok bool) {
	fixed := bytesOf(&in)
	if len(request) < len(fixed) {
		return in, nil, false
	}
	rest := request[copy(fixed, request):]
	for range count {
		name, after, ended := bytes.Cut(rest, []byte{0})
		if !ended {
			return in, nil, false
		}
		names, rest = append(names, string(name)), after
	}
	return in, names, true
}

// bytesOf returns the memory of *v. T must be a FUSE protocol struct without pointers.
func bytesOf[T any](v *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(v)), unsafe.Sizeof(*v)) }
