package fusefs

import (
	"sync"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Tools such as tar and cp set the times, owner and mode of a new file before they close it. Those
// changes are pipelined like writes (U32): they join the file's pending writes, and the reply has
// the attributes that they will produce. The whole file then takes two rounds instead of five.

// pipelinedAttrs is a file's state for pipelined attribute changes.
type pipelinedAttrs struct {
	creator atomic.Pointer[handle] // the handle that created the file, until it is first closed
	used    atomic.Bool            // a change was pipelined; see attrOf

	mu             sync.Mutex
	last           vfs.Call // the newest change of the fields below
	mode, uid, gid uint32
}

// onClose ends pipelining if h created the file.
func (p *pipelinedAttrs) onClose(h *handle) {
	if p.creator.Load() == h {
		p.mu.Lock() // a concurrent change is either pending before the close waits, or not pipelined
		defer p.mu.Unlock()
		p.creator.Store(nil)
	}
}

// pipelineSetAttr submits the change in a SETATTR request without waiting for it, and fills out. If
// it returns false, it has done nothing. op is the request's only operation, on subgroup sub.
func (f *filesystem) pipelineSetAttr(n *node, in *fuse.SetAttrIn, sub ids.Subgroup, op []byte, out *fuse.Attr) bool {
	file := n.file()
	p := &file.attrs
	h := p.creator.Load()
	if h == nil || !f.store.Local() || int(file.writes.count.Load()) >= f.cfg.MaxPending || !f.coalescer.tryFlush() {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// Look at what is pending first: whatever completes meanwhile is in the applied state.
	pending, end := p.last != nil && !p.last.Ready(), file.writes.end()
	inode, err := namespace.Stat(f.store.Applied(ids.Namespace), n.ino)
	if err != nil || p.creator.Load() != h {
		return false
	}
	if pending {
		inode.Mode, inode.UID, inode.GID = p.mode, p.uid, p.gid
	}
	if !predictOwnership(&inode, in) {
		return false
	}
	p.used.Store(true)
	call, ok := f.store.TrySubmit(sub, op)
	if !ok {
		return false
	}
	file.writes.add(pendingWrite{call: call, h: h})
	if sub == ids.Namespace {
		p.last, p.mode, p.uid, p.gid = call, inode.Mode, inode.UID, inode.GID
	}
	// The kernel keeps the size, mode and owner from this reply, and refetches the rest before use.
	a, _ := contents.Stat(f.store.Applied(f.store.DataShard(n.ino)), n.ino)
	a.Size = max(a.Size, end)
	n.kernel.lowerSize(a.Size)
	f.mergeAttr(n, &inode, a, out)
	return true
}

// predictOwnership applies a request's mode and owner to inode. It returns false if the change may
// be refused or have side effects: on privileges, capabilities or an ACL.
func predictOwnership(inode *namespace.Inode, in *fuse.SetAttrIn) bool {
	const privileges = namespace.ModeSetuid | namespace.ModeSetgid
	if inode.Flags != 0 || inode.XattrBytes != 0 || inode.Mode&privileges != 0 {
		return false
	}
	if in.Valid&fuse.FATTR_MODE != 0 {
		inode.Mode = inode.Mode&namespace.ModeType | in.Mode&namespace.ModePerm
	}
	if in.Valid&fuse.FATTR_UID != 0 {
		inode.UID = in.Uid
	}
	if in.Valid&fuse.FATTR_GID != 0 {
		inode.GID = in.Gid
	}
	return inode.Mode&privileges == 0
}
