package fusefs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"syscall"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// answerer tells the kernel how a request went and, if it went well, what else it is to know. It reports whether the kernel hears it.
type replyFunc func(status fuse.Status, body ...byte) (replied bool)

// begin serves a request that the loop promises to answer, which whoever steps the node then does. If the request has to wait for
// anything else, begin returns false and has done nothing.
func (f *filesystem) begin(h header, request []byte, reply replyFunc) bool {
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

// beginChange submits an operation. When that is over it calls end, which answers and returns what that returned.
func (f *filesystem) beginChange(sub ids.Subgroup, op []byte, end func(Result, error) (replied bool)) bool {
	if !f.coalescer.tryFlush() {
		return false
	}
	call, ok := f.store.TrySubmit(sub, op)
	if !ok {
		return false
	}
	call.Then(func() {
		res, err := call.Wait(context.Background()) // it is over
		if err == nil && res.Kind != errs.OK {
			err = res.Kind
		}
		if !end(res, err) && err == nil && f.notifier != nil {
			f.notifier.onApply(sub, 0, op) // the kernel takes it to have failed
		}
	})
	return true
}

// beginSetAttr is SetAttr of what takes one operation, and does not truncate.
func (f *filesystem) beginSetAttr(request []byte, reply replyFunc) bool {
	in, _, ok := parse[fuse.SetAttrIn](request, 0)
	if !ok || in.Valid&fuse.FATTR_SIZE != 0 || in.Valid&(fuse.FATTR_ATIME|fuse.FATTR_ATIME_NOW) != 0 && f.atimes.count.Load() > 0 {
		return false
	}
	n, err := f.mutableNode(in.NodeId)
	if err != nil || !f.store.NowReady(ids.Namespace) {
		return false
	}
	r, sub := f.store.Applied(ids.Namespace), ids.Namespace
	inode, err := namespace.Stat(r, n.ino)
	regular := inode.Type() == namespace.Regular
	if err != nil || regular && maySet(&inode, in.Valid) != nil {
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
	if (times == nil) == (names.Valid == 0) { // none, or two
		return false
	}
	if times != nil {
		sub, op = f.store.DataShard(n.ino), times
	}
	return f.beginChange(sub, op, func(res Result, err error) bool {
		var out fuse.AttrOut
		if err == nil && sub == ids.Namespace {
			var changed namespace.InodeResult
			changed, err = namespace.DecodeInodeResult(res.Body)
			inode = changed.Inode
		}
		if err != nil {
			return reply(f.toStatus("setattr", staleIfMissing(n, err)))
		}
		var a objects.Attr
		if regular {
			a, _ = objects.Stat(f.store.Applied(f.store.DataShard(n.ino)), n.ino)
			n.kernel.lowerSize(a.Size) // the kernel believes it, whatever it was told meanwhile
		}
		f.mergeAttr(n, &inode, a, &out.Attr)
		return reply(fuse.OK, bytesOf(&out)...)
	})
}

// beginMkdir is Mkdir.
func (f *filesystem) beginMkdir(request []byte, reply replyFunc) bool {
	in, names, ok := parse[fuse.MkdirIn](request, 1)
	if !ok {
		return false
	}
	op := newDir(&in, names[0])
	if f.fillCreate(&in.InHeader, &op) != nil {
		return false
	}
	return f.beginChange(ids.Namespace, op.Encode(), func(res Result, err error) bool {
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

// beginCreate is Create.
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
			f.errand(func() { // somebody else may be writing to it already, and Release waits for that
				f.Release(nil, &fuse.ReleaseIn{Fh: out.Fh})
				f.Forget(out.NodeId, 1)
			})
		}
		return replied
	}
	createDone := f.trackCreate()
	begun := f.beginChange(ids.Namespace, op.Encode(), func(res Result, err error) bool {
		var out fuse.CreateOut
		if errs.KindOf(err) == errs.Exists && in.Flags&syscall.O_EXCL == 0 { // another node was faster
			signal := make(chan struct{})
			close(signal) // nobody tells of one any more, so the caller is watched from the beginning
			f.errand(func() {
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
		return finish(f.openCreated(&in, &out), &out)
	})
	if !begun {
		createDone()
	}
	return begun
}

// beginRename is Rename without flags.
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
	if from == nil || !from.live() || to == nil || !to.live() || isReserved(oldEntry.name) || isReserved(newEntry.name) || f.closes.count.Load() > 0 ||
		f.attrLeases.dentries.leased(entryKey{from.ino, oldEntry.name}) || f.attrLeases.dentries.leased(entryKey{to.ino, newEntry.name}) {
		return false
	}
	op := namespace.Rename{OldParent: from.ino, OldName: oldEntry.name, NewParent: to.ino, NewName: newEntry.name,
		Flags: namespace.RenameTrack, UID: in.Uid, GID: in.Gid}
	return f.beginChange(ids.Namespace, op.Encode(), func(res Result, err error) bool {
		replied := reply(f.toStatus("rename", f.finishRename(res, err, oldEntry, newEntry, 0)))
		if !replied && err == nil {
			_ = f.finishRename(res, nil, newEntry, oldEntry, 0) // the kernel has it where it was
		}
		return replied
	})
}

// beginRemoval is Unlink and Rmdir.
func (f *filesystem) beginRemoval(what string, request []byte, reply replyFunc, op func(ids.Ino, string) []byte) bool {
	in, names, ok := parse[fuse.InHeader](request, 1)
	if !ok {
		return false
	}
	parent := f.nodes.find(in.NodeId)
	if parent == nil || !parent.live() || f.closes.count.Load() > 0 ||
		f.attrLeases.dentries.leased(entryKey{parent.ino, names[0]}) { // a lease runs out sooner while requests are read
		return false
	}
	return f.beginChange(ids.Namespace, op(parent.ino, names[0]), func(_ Result, err error) bool {
		return reply(f.toStatus(what, f.nameError(names[0], err)))
	})
}

// beginSettling is Fsync and Flush of a live file.
func (f *filesystem) beginFsyncOrFlush(h header, body []byte, reply replyFunc) bool {
	if len(body) < 8 { // both begin with the handle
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
		w.afterDelivery(upTo, func() { f.replyWriteError("fsync", true, file, reply) }) // between two views that is later
	})
}

// beginClose is Flush of a file that nobody here has locks of.
func (f *filesystem) beginClose(file *handle, reply replyFunc) bool {
	if file.n.file().lockOwners.count.Load() > 0 {
		return false
	}
	f.closeRun(file, runWrote)
	w := &file.n.file().writes
	w.afterDelivery(w.lastSeq(), func() { f.replyWriteError("close", false, file, reply) })
	return true
}

// tellOutcome answers with what went wrong with earlier writes. If nobody hears that, the next one is told (U7).
func (f *filesystem) replyWriteError(what string, synced bool, file *handle, reply replyFunc) {
	err := file.writeError(synced)
	if !reply(f.toStatus(what, err)) && err != nil {
		file.fail(kindOf(err))
	}
}

// outcome returns what went wrong with what was written through the handle and is delivered, or for fsync, with what was written to the file (U7).
func (h *handle) writeError(synced bool) error {
	w := &h.n.file().writes
	w.idle() // takes the results
	k := h.takeError()
	if synced {
		k = cmp.Or(w.takeSyncError(h), k)
	}
	if k != errs.OK {
		return errs.New(k, "an earlier write failed")
	}
	return nil
}

// parse returns a copy of the fixed part of a request, which begins with its header, and so many names that follow it. A request that is too
// short for that is for others to refuse.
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

// bytesOf returns the memory of what the kernel and we lay out alike: numbers only.
func bytesOf[T any](v *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(v)), unsafe.Sizeof(*v)) }
