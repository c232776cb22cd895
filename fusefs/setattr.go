package fusefs

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// SetAttr is chmod, chown, truncate and utimensat.
func (f *filesystem) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	return f.toStatus("setattr", f.setAttr(cancel, in, out))
}

func (f *filesystem) setAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) error {
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	if r := f.pages.revalidator.of(in.Pid); r != nil {
		return f.setAttrForRevalidation(ctx, r, &out.Attr)
	}
	n, err := f.mutableNode(in.NodeId)
	if err != nil {
		return err
	}
	r, err := f.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	inode, err := f.reads.Stat(ctx, r, n.ino)
	if err != nil {
		return staleIfMissing(n, err)
	}
	regular := inode.Type() == namespace.Regular
	if regular {
		if err := maySet(&inode, in.Valid); err != nil {
			return err
		}
	}
	if in.Valid&(fuse.FATTR_SIZE|fuse.FATTR_FH) == fuse.FATTR_SIZE { // truncate(2)
		if err := f.checkNotRunning(ctx, n); err != nil {
			return err
		}
	}
	if in.Valid&(fuse.FATTR_ATIME|fuse.FATTR_ATIME_NOW) != 0 {
		if err := f.atimes.discard(ctx, n.ino); err != nil {
			return err
		}
	}
	op := namespaceSetAttr(in, n.ino, regular)
	if in.Valid&fuse.FATTR_KILL_SUIDGID != 0 {
		how, err := f.reads.privilegesToKill(ctx, r, inode, n.ino, in.Caller)
		if err != nil {
			return err
		}
		op.Valid |= how
	}
	if op.Valid != 0 {
		encoded := op.Encode()
		res, err := f.ops.do(ctx, ids.Namespace, encoded)
		f.onOwnInodeChange(encoded)
		if err != nil {
			return staleIfMissing(n, err)
		}
		changed, err := namespace.DecodeInodeResult(res.Body)
		if err != nil {
			return err
		}
		inode = changed.Inode
	}
	if regular {
		if err := f.setFileAttrs(ctx, n, in); err != nil {
			return err
		}
	} else if in.Valid&fuse.FATTR_SIZE != 0 {
		return errs.New(errs.Invalid, "cannot truncate a non-regular file")
	}
	if err := f.attrOf(ctx, n, &inode, &out.Attr); err != nil || !regular {
		return err
	}
	n.kernel.lowerSize(int64(out.Size)) // the kernel always accepts the size in this reply
	return nil
}

// namespaceSetAttr returns the operation for the attributes that the namespace stores.
func namespaceSetAttr(in *fuse.SetAttrIn, ino ids.Ino, regular bool) namespace.SetAttr {
	op := namespace.SetAttr{Ino: ino, Mode: in.Mode & namespace.ModePerm, UID: in.Uid, GID: in.Gid}
	set := func(bit uint32, mask namespace.AttrMask) {
		if in.Valid&bit != 0 {
			op.Valid |= mask
		}
	}
	set(fuse.FATTR_MODE, namespace.AttrMode)
	set(fuse.FATTR_UID, namespace.AttrUID)
	set(fuse.FATTR_GID, namespace.AttrGID)
	if regular {
		return op
	}
	switch {
	case in.Valid&fuse.FATTR_ATIME_NOW != 0:
		op.Valid |= namespace.AttrAtimeNow
	case in.Valid&fuse.FATTR_ATIME != 0:
		op.Valid, op.Atime = op.Valid|namespace.AttrAtime, joinTime(in.Atime, in.Atimensec)
	}
	switch {
	case in.Valid&fuse.FATTR_MTIME_NOW != 0:
		op.Valid |= namespace.AttrMtimeNow
	case in.Valid&fuse.FATTR_MTIME != 0:
		op.Valid, op.Mtime = op.Valid|namespace.AttrMtime, joinTime(in.Mtime, in.Mtimensec)
	}
	return op
}

// setFileAttrs sets the size and the times of a regular file.
func (f *filesystem) setFileAttrs(ctx context.Context, n *node, in *fuse.SetAttrIn) error {
	sub := f.store.DataShard(n.ino)
	if in.Valid&fuse.FATTR_SIZE != 0 {
		if in.Size > contents.MaxSize {
			return errs.TooLarge
		}
		if err := f.truncate(ctx, n, in); err != nil {
			return err
		}
	}
	if b := timesOp(n, in); b != nil {
		_, err := f.ops.do(ctx, sub, b)
		return err
	}
	return nil
}

// timesOp returns the operation that sets the times of a regular file, or nil if there are none to
// be set.
func timesOp(n *node, in *fuse.SetAttrIn) []byte {
	op := contents.SetTimes{
		Ino:   n.ino,
		Atime: fileTime(in.Valid, fuse.FATTR_ATIME, fuse.FATTR_ATIME_NOW, in.Atime, in.Atimensec),
		Mtime: fileTime(in.Valid, fuse.FATTR_MTIME, fuse.FATTR_MTIME_NOW, in.Mtime, in.Mtimensec),
	}
	if op.Atime.Kind == contents.TimeOmit && op.Mtime.Kind == contents.TimeOmit {
		return nil
	}
	b := op.Encode()
	if n.file().openRuns.Load() == 0 {
		b = contents.Begin(b) // keep it out of the previous write run
	}
	return b
}

// truncate sets the size of a file. ftruncate(2) joins its handle's write run; truncate(2) is a run
// by itself.
func (f *filesystem) truncate(ctx context.Context, n *node, in *fuse.SetAttrIn) error {
	h := &handle{n: n}
	fh, through := in.GetFh()
	if through {
		if open := f.handles.get(fh); open != nil {
			h = open
		}
	}
	if !through {
		defer f.closes.closeRun(h, runWrote)
	}
	sub := f.store.DataShard(n.ino)
	op := contents.Truncate{Ino: n.ino, Size: int64(in.Size)}
	for size := int64(-1); size != int64(in.Size); { // a fragmented file takes several operations
		res, err := f.ops.do(ctx, sub, h.tagForRun(op.Encode()))
		if err != nil {
			return err
		}
		h.advanceRun(runWrote)
		op.Limit = contents.StepLimit // the first step is larger, so that most files need no other
		if size, err = contents.DecodeOffset(res.Body); err != nil {
			return err
		}
	}
	n.kernel.lowerSize(int64(in.Size))
	f.reaper.schedulePurge(sub)
	return nil
}

func fileTime(valid, given, now uint32, sec uint64, nsec uint32) contents.Time {
	switch {
	case valid&now != 0:
		return contents.Time{Kind: contents.TimeNow}
	case valid&given != 0:
		return contents.Time{Kind: contents.TimeAt, At: joinTime(sec, nsec)}
	}
	return contents.Time{}
}
