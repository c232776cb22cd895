package vfs

import (
	"sync"
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Tools such as tar and cp set the times, owner and mode of a new file before they close it. Those
// changes are pipelined like writes (U32): they join the file's pending writes, and the reply has
// the attributes that they will produce. The whole file then takes two rounds instead of five.

// pipelinedAttrs is a file's state for pipelined attribute changes.
type pipelinedAttrs struct {
	creator atomic.Pointer[Handle] // the handle that created the file, until it is first closed
	used    atomic.Bool            // a change was pipelined; see FS.Attr

	mu             sync.Mutex
	last           Call // the newest change of the fields below
	mode, uid, gid uint32
}

// onClose ends pipelining if h created the file.
func (p *pipelinedAttrs) onClose(h *Handle) {
	if p.creator.Load() == h {
		p.mu.Lock() // a concurrent change is either pending before the close waits, or not pipelined
		defer p.mu.Unlock()
		p.creator.Store(nil)
	}
}

// pipelineSetAttr submits a change without waiting for it, and returns the attributes that it will
// produce. If ok is false, it has done nothing. op is the change's only operation, on subgroup sub.
func (fs *FS) pipelineSetAttr(ctx *Caller, f *File, c *AttrChange, sub ids.Subgroup, op []byte) (_ Attr, ok bool) {
	file := f.state()
	p := &file.attrs
	h := p.creator.Load()
	if h == nil || !fs.isColocated(f) || int(file.writes.count.Load()) >= fs.cfg.MaxPending {
		return Attr{}, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// Look at what is pending first: whatever completes meanwhile is in the applied state.
	pending, end := p.last != nil && !p.last.Ready(), file.writes.end()
	inode, err := namespace.Stat(fs.store.Applied(ctx, ids.Namespace), f.Ino)
	if err != nil || p.creator.Load() != h {
		return Attr{}, false
	}
	if pending {
		inode.Mode, inode.UID, inode.GID = p.mode, p.uid, p.gid
	}
	if !predictOwnership(&inode, c) {
		return Attr{}, false
	}
	p.used.Store(true)
	call, ok := fs.ops.trySubmit(ctx, sub, op)
	if !ok {
		return Attr{}, false
	}
	file.writes.add(pendingWrite{call: call, h: h})
	if sub == ids.Namespace {
		p.last, p.mode, p.uid, p.gid = call, inode.Mode, inode.UID, inode.GID
	}
	// The kernel keeps the size, mode and owner from this reply, and refetches the rest before use.
	a, _ := contents.Stat(fs.store.Applied(ctx, fs.store.DataShard(f.Ino)), f.Ino)
	a.Size = max(a.Size, end)
	return fs.Merge(f, &inode, a), true
}

// predictOwnership applies a change's mode and owner to inode. It returns false if the change may
// be refused or have side effects: on privileges, capabilities or an ACL.
func predictOwnership(inode *namespace.Inode, c *AttrChange) bool {
	const privileges = namespace.ModeSetuid | namespace.ModeSetgid
	if inode.Flags != 0 || inode.XattrBytes != 0 || inode.Mode&privileges != 0 {
		return false
	}
	if c.SetMode {
		inode.Mode = inode.Mode&namespace.ModeType | c.Mode&namespace.ModePerm
	}
	if c.SetUID {
		inode.UID = c.UID
	}
	if c.SetGID {
		inode.GID = c.GID
	}
	return inode.Mode&privileges == 0
}
