package fusefs

import (
	"context"
	"errors"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// historicalTTL is how long the kernel may cache historical metadata, which is immutable (U4).
const historicalTTL = 24 * time.Hour

// Lookup resolves a name in a directory.
func (f *filesystem) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	return f.toStatus("lookup", f.lookup(cancel, h, name, out))
}

func (f *filesystem) lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) error {
	ctx := f.caller(cancel, h)
	defer ctx.End()
	if f.writeback.thread.sent(h.Pid) || strings.HasPrefix(name, nodePrefix) && f.pages.revalidator.of(h.Pid) != nil {
		return f.lookupNodeName(ctx, name, out)
	}
	switch name {
	case ".":
		return f.lookupSelf(ctx, h.NodeId, out)
	case "..":
		return f.lookupParent(ctx, h.NodeId, out)
	}
	parent, err := f.node(h.NodeId)
	if err != nil {
		return err
	}
	if !parent.live() {
		return f.lookupHistorical(ctx, parent, name, out)
	}
	if history.IsReserved(name) {
		if done, err := f.lookupTimeTravel(ctx, parent, name, out); done {
			return err
		}
	}
	err = f.liveEntry(ctx, parent, name, h.Pid, out)
	if errs.KindOf(err) != errs.NotFound {
		return err
	}
	if done, err := f.lookupTimeTravel(ctx, parent, name, out); done {
		return err
	}
	if f.cfg.Cache > 0 {
		out.SetEntryTimeout(f.cfg.Cache) // NodeId 0 makes this a negative entry
		return nil
	}
	return err
}

// liveEntry looks up a name in a live directory for a thread, fills the reply, and counts the
// kernel's reference.
func (f *filesystem) liveEntry(ctx *vfs.Caller, parent *node, name string, thread uint32, out *fuse.EntryOut) error {
	before := f.attrLeases.epoch()
	var r index.Reader
	if f.sharesWalkReads() {
		r = f.walks.take(thread, parent)
	}
	ino, inode, err := f.reads.ResolveName(ctx, r, parent.ino, name)
	if err != nil {
		return err
	}
	where := dentry{uint64(parent.id), name}
	if inode.IsDir() {
		f.follower.onLookup(ino, where, thread)
	}
	if complete, err := f.lookedUpEntry(ctx, ino, &inode, where, out); !complete {
		return err
	}
	if f.cfg.Cache > 0 {
		out.SetAttrTimeout(f.cacheTTL(f.nodes.find(out.NodeId), &inode, &out.Attr, before))
		return nil
	}
	if n := f.nodes.previouslyKnown(out.NodeId); n != nil {
		at := entryKey{parent.ino, name}
		attrs := f.leaseAttrs(n, &inode, at, before)
		if inode.IsDir() && attrs > 0 {
			if valid := f.attrLeases.grantDentry(n, at, thread, before); valid > 0 {
				out.SetEntryTimeout(valid) // no attribute lease, so that a GETATTR confirms the reply
				return nil
			}
		}
		out.SetAttrTimeout(attrs)
	}
	return nil
}

// sharesWalkReads reports whether every LOOKUP follows a GETATTR of its directory; see pathWalks.
func (f *filesystem) sharesWalkReads() bool {
	return f.cfg.Cache == 0 && vfs.IsRemote(f.store, ids.Namespace)
}

// leaseAttrs returns how long the kernel may cache the attributes in a lookup reply.
func (f *filesystem) leaseAttrs(n *node, inode *namespace.Inode, at entryKey, before ackEpoch) time.Duration {
	switch {
	case inode.IsDir():
		return f.attrLeases.grantDir(n, at, before)
	case inode.Nlink != 1:
		return 0
	}
	valid := f.attrLeases.grantFile(n, at, before)
	if valid != 0 && f.nodes.isOpen(n) { // checked last: open counts the handle, then revokes
		f.attrLeases.revokeOnOpen(n.ino)
		return 0
	}
	return valid
}

// leaseOpenFileAttrs returns how long the kernel may cache an open file's attributes, and thus read
// its cached pages without a request.
func (f *filesystem) leaseOpenFileAttrs(
	n *node, inode *namespace.Inode, attr *fuse.Attr, before ackEpoch,
) time.Duration {
	if inode.Type() != namespace.Regular || inode.Nlink == 0 || f.atimes.fileNeedsUpdate(inode, attr) {
		return 0
	}
	// Checked after reading the attributes: any change that they reflect stays marked until the
	// pages are invalidated.
	if _, marked := f.pages.findMark(n.ino); marked {
		return 0
	}
	return f.attrLeases.grantFile(n, entryKey{}, before)
}

// lookedUpEntry fills the reply for a live inode that has already been read, and counts the kernel's
// reference. The kernel locks the directory meanwhile, so waiting for a file whose group is down would
// block every create and remove there. The reply is then not complete; see partialAttr.
func (f *filesystem) lookedUpEntry(
	ctx *vfs.Caller, ino ids.Ino, inode *namespace.Inode, at dentry, out *fuse.EntryOut,
) (complete bool, err error) {
	n := f.nodes.refLive(ino, inode.IsDir(), at)
	ctx.Impatient = !f.store.Local()
	err = f.fillAttr(ctx, n, inode, &out.Attr, false)
	ctx.Impatient, complete = false, err == nil
	if errors.Is(err, vfs.ErrGroupDown) {
		f.partialAttr(n, inode, &out.Attr)
	} else if err != nil {
		f.nodes.forget(uint64(n.id), 1)
		return false, err
	}
	f.finishEntry(n, inode, out)
	return complete, nil
}

// partialAttr fills a file's attributes without its size, for the reply to a LOOKUP. The kernel must not
// cache them, so that the caller waits in the GETATTR that follows.
//
// If the kernel has the file already, the wrong size would make it drop even dirty pages. But it ignores
// the attributes in a reply if they were invalidated after it sent the request.
func (f *filesystem) partialAttr(n *node, inode *namespace.Inode, out *fuse.Attr) {
	f.mergeAttr(n, inode, contents.Attr{}, out)
	n.kernel.lowerSize(0)
	f.attrLeases.invalidate(n.id)
}

// createdEntry fills the reply for a newly created inode and counts the kernel's reference. It
// never blocks.
func (f *filesystem) createdEntry(res vfs.Result, at dentry, out *fuse.EntryOut) error {
	made, err := namespace.DecodeCreateResult(res.Body)
	if err != nil {
		return err
	}
	n := f.nodes.refLive(made.Ino, made.Inode.IsDir(), at)
	f.mergeAttr(n, &made.Inode, contents.Attr{}, &out.Attr) // the kernel refetches the attributes before it reads
	n.kernel.lowerSize(0)
	f.finishEntry(n, &made.Inode, out)
	return nil
}

// fillEntry fills the reply for a live node whose reference is already counted. On failure it drops
// the reference.
func (f *filesystem) fillEntry(ctx context.Context, n *node, inode *namespace.Inode, out *fuse.EntryOut) error {
	if err := f.fillAttr(ctx, n, inode, &out.Attr, false); err != nil {
		f.nodes.forget(uint64(n.id), 1)
		return err
	}
	f.finishEntry(n, inode, out)
	return nil
}

// finishEntry sets the node ID and entry timeout of a reply, and records the node's quota ID.
func (f *filesystem) finishEntry(n *node, inode *namespace.Inode, out *fuse.EntryOut) {
	n.quota.Store(uint64(inode.Quota))
	out.NodeId = uint64(n.id)
	out.SetEntryTimeout(f.cfg.Cache)
}

// Forget drops count of the kernel's references to a node.
func (f *filesystem) Forget(id, count uint64) {
	if ino, gone := f.nodes.forget(id, count); gone {
		f.reaper.onUnused(ino)
	}
}

// GetAttr is stat(2).
func (f *filesystem) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	n, err := f.node(in.NodeId)
	if err != nil {
		return f.toStatus("getattr", err)
	}
	ctx := f.caller(cancel, &in.InHeader)
	defer ctx.End()
	ctx.Impatient = f.writeback.thread.sent(in.Pid) || f.pages.revalidator.of(in.Pid) != nil
	before := f.attrLeases.epoch()
	inode, err := f.attr(ctx, n, &out.Attr)
	if err != nil {
		return f.toStatus("getattr", err)
	}
	// The kernel would take any read beyond LostSize for the end of a file that was open before its loss.
	if in.Flags()&fuse.FUSE_GETATTR_FH != 0 && mayBeLost(&out.Attr) {
		if err := f.reads.checkNotLost(ctx, n); err != nil {
			return f.toStatus("getattr", err)
		}
	}
	if !n.live() {
		valid, err := f.authorizeStat(ctx, n, &out.Attr)
		out.SetTimeout(valid)
		return f.toStatus("getattr", err)
	}
	switch {
	case f.cfg.Cache > 0:
		out.SetTimeout(f.cacheTTL(n, &inode, &out.Attr, before))
	case out.IsDir() && out.Nlink > 0:
		out.SetTimeout(f.attrLeases.grantDir(n, entryKey{}, before))
	case in.Flags()&fuse.FUSE_GETATTR_FH != 0:
		out.SetTimeout(f.leaseOpenFileAttrs(n, &inode, &out.Attr, before))
	}
	if in.Flags()&fuse.FUSE_GETATTR_FH != 0 { // sent before a read or a seek to the end
		if h := f.handles.get(in.Fh()); h != nil && f.atimes.recordFileRead(h, &inode, &out.Attr) {
			out.SetTimeout(0)
		}
	}
	return fuse.OK
}

// attr fills the attributes of any kind of node and returns its inode, which is zero for a virtual
// node.
func (f *filesystem) attr(ctx context.Context, n *node, out *fuse.Attr) (inode namespace.Inode, err error) {
	if n.virtual() {
		return inode, f.virtualAttr(ctx, n, out)
	}
	changes := f.walks.changes.Load()
	r, err := f.reads.forTraversal(ctx, n)
	if err != nil {
		return inode, err
	}
	if f.sharesWalkReads() {
		f.walks.record(ctx, n, r, changes)
	}
	inode, err = f.reads.Stat(ctx, r, n.ino)
	if err != nil {
		return inode, f.history.CheckRetained(ctx, n.past(), staleIfMissing(n, err))
	}
	f.history.ApplySnapshotAttr(n.past(), &inode)
	return inode, f.history.CheckRetained(ctx, n.past(), f.fillAttr(ctx, n, &inode, out, true))
}

// staleIfMissing converts errs.NotFound to errs.Stale, for an inode that the kernel still
// references.
func staleIfMissing(n *node, err error) error {
	if errs.KindOf(err) == errs.NotFound {
		return errs.New(errs.Stale, "inode %d no longer exists", n.ino)
	}
	return err
}

// blockSize is st_blksize, the preferred I/O size.
const blockSize = 128 << 10

// directorySize is the nominal st_size of directories.
const directorySize = 4096

// fillAttr fills an inode's attributes for a reply to the kernel. reads means that the kernel may
// go on to read cached pages.
func (f *filesystem) fillAttr(ctx context.Context, n *node, inode *namespace.Inode, out *fuse.Attr, reads bool) error {
	if inode.Type() != namespace.Regular {
		return f.attrOf(ctx, n, inode, out)
	}
	f.readNewContents(ctx, n)
	if err := f.attrOf(ctx, n, inode, out); err != nil {
		return err
	}
	if n.live() {
		f.pages.beforeAttrReply(ctx, n, out, reads)
	}
	return vfs.Interruption(ctx) // stale pages may be left
}

// attrOf is fillAttr without the page cache bookkeeping.
func (f *filesystem) attrOf(ctx context.Context, n *node, inode *namespace.Inode, out *fuse.Attr) error {
	var a contents.Attr
	if inode.Type() == namespace.Regular {
		var err error
		if a, err = f.reads.fileAttr(ctx, n); err != nil {
			return err
		}
		if n.file().attrs.used.Load() { // inode may predate a change that fileAttr has waited for (U32)
			r, err := f.reads.Latest(ctx, ids.Namespace)
			if err != nil {
				return err
			}
			if changed, err := f.reads.Stat(ctx, r, n.ino); err == nil {
				*inode = changed
			} else if vfs.KindOf(err) != errs.NotFound {
				return err
			}
		}
	}
	f.mergeAttr(n, inode, a, out)
	return nil
}

// mergeAttr combines the attributes from the namespace with those from the data shard.
func (f *filesystem) mergeAttr(n *node, inode *namespace.Inode, a contents.Attr, out *fuse.Attr) {
	at, mt, ct := inode.Atime, inode.Mtime, inode.Ctime
	*out = fuse.Attr{
		Ino: uint64(n.ino), Mode: inode.Mode, Nlink: inode.Nlink, Owner: fuse.Owner{Uid: inode.UID, Gid: inode.GID},
		Rdev: inode.Rdev, Blksize: blockSize,
	}
	if n.kind == history.Historical {
		out.Ino = f.history.InoOf(n.past())
	}
	switch inode.Type() {
	case namespace.Regular:
		out.Size, out.Blocks = uint64(a.Size), uint64(a.Bytes+511)/512
		at, mt, ct = a.Times(at, mt, ct)
	case namespace.Symlink:
		out.Size = uint64(len(inode.Target))
	case namespace.Directory:
		out.Size, out.Blocks = directorySize, directorySize/512
	}
	if n.live() {
		at = f.atimes.localAtime(n.ino, at, ct)
	}
	out.Atime, out.Atimensec = splitTime(at)
	out.Mtime, out.Mtimensec = splitTime(mt)
	out.Ctime, out.Ctimensec = splitTime(ct)
}

// splitTime converts Unix nanoseconds, which may be negative, to seconds and nanoseconds.
func splitTime(t int64) (sec uint64, nsec uint32) {
	s, ns := t/1e9, t%1e9
	if ns < 0 {
		s, ns = s-1, ns+1e9
	}
	return uint64(s), uint32(ns)
}

// joinTime is the inverse of splitTime. It clamps times to the range of int64.
func joinTime(sec uint64, nsec uint32) int64 {
	const maxSec = math.MaxInt64/int64(1e9) - 1
	return max(-maxSec, min(int64(sec), maxSec))*1e9 + int64(min(nsec, 1e9-1))
}

// Access returns ENOSYS, which stops further ACCESS requests. The kernel checks permissions itself
// (default_permissions).
func (f *filesystem) Access(<-chan struct{}, *fuse.AccessIn) fuse.Status { return fuse.ENOSYS }

// Readlink returns the target of a symbolic link.
func (f *filesystem) Readlink(cancel <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	n, err := f.node(h.NodeId)
	if err != nil {
		return nil, f.toStatus("readlink", err)
	}
	if n.kind == history.Anchor {
		return []byte(n.name), fuse.OK
	}
	ctx := f.caller(cancel, h)
	defer ctx.End()
	r, err := f.reads.namespace(ctx, n)
	if err != nil {
		return nil, f.toStatus("readlink", err)
	}
	inode, err := f.reads.Stat(ctx, r, n.ino)
	if err := f.history.CheckRetained(ctx, n.past(), staleIfMissing(n, err)); err != nil {
		return nil, f.toStatus("readlink", err)
	}
	if inode.Type() != namespace.Symlink {
		return nil, fuse.EINVAL
	}
	if n.kind == history.Historical {
		target, err := f.history.Viewer(ctx).LinkTarget(n.past(), r, inode.Target)
		return []byte(target), f.toStatus("readlink", err)
	}
	f.atimes.recordInodeRead(n, 0, &inode)
	return []byte(inode.Target), fuse.OK
}

// lookupNodeName serves the LOOKUP of a nodeName.
func (f *filesystem) lookupNodeName(ctx *vfs.Caller, name string, out *fuse.EntryOut) error {
	id, err := strconv.ParseUint(strings.TrimPrefix(name, nodePrefix), 10, 64)
	if err != nil {
		return errs.NotFound
	}
	ctx.Impatient = true
	defer out.SetEntryTimeout(0) // or other processes could use the name
	return f.lookupSelf(ctx, id, out)
}
