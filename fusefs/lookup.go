package fusefs

import (
	"errors"
	"strings"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/kcache"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// historicalTTL is how long the kernel may cache historical metadata, which is immutable (U4).
const historicalTTL = 24 * time.Hour

// Lookup resolves a name in a directory.
func (f *filesystem) Lookup(
	cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut,
) (code fuse.Status) {
	ctx := f.caller(cancel, h)
	defer f.end(ctx, &code)
	return f.toStatus("lookup", f.lookup(ctx, h, name, out))
}

func (f *filesystem) lookup(ctx *state.Caller, h *fuse.InHeader, name string, out *fuse.EntryOut) error {
	if strings.Contains(name, "@") { // it may lead into history
		state.WillWait(ctx)
	}
	if id, own := f.cache.NodeOfName(h.Pid, name); own {
		ctx.Impatient = true
		defer out.SetEntryTimeout(0) // or other processes could use the name
		return f.lookupSelf(ctx, id, out)
	}
	switch name {
	case ".":
		return f.lookupHandle(ctx, h.NodeId, out)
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
	before := f.fs.Changes.Current()
	err = f.liveEntry(ctx, parent, name, out)
	if errs.KindOf(err) != errs.NotFound {
		return err
	}
	if done, err := f.lookupTimeTravel(ctx, parent, name, out); done {
		return err
	}
	if ttl := f.cache.AbsentTTL(kcache.Lookup{Name: kcache.Name{Dir: parent.Ino, Name: name}, Before: before}); ttl > 0 {
		out.SetEntryTimeout(ttl) // NodeId 0 makes this a negative entry
		return nil
	}
	return err
}

// liveEntry looks up a name in a live directory, fills the reply, and counts the kernel's reference.
func (f *filesystem) liveEntry(ctx *state.Caller, parent *node, name string, out *fuse.EntryOut) error {
	before := f.fs.Changes.Current()
	ino, inode, err := f.reads.ResolveName(ctx, parent.Ino, name)
	if err != nil {
		return err
	}
	at := kcache.Dentry{Parent: uint64(parent.id), Name: name}
	moved := f.movedBetweenLookups(ctx, parent, name, ino, &inode)
	if moved && !inode.IsDir() {
		f.lookups.record(ctx.Thread, parent, name, 0)
		f.standInEntry(ino, &inode, out)
		return nil
	}
	f.lookups.record(ctx.Thread, parent, name, ino)
	if inode.IsDir() {
		f.cache.BeforeLookupReply(ctx, ino, at, moved)
	}
	n := f.nodes.refLive(ino, &inode, at)
	// The kernel locks the directory meanwhile, so waiting for a file whose group is down would block every
	// create and remove there.
	ctx.Impatient = true
	a, err := f.cache.Attr(ctx, &n.cached, &inode, kcache.ForLookup)
	ctx.Impatient = false
	if err = index.Outcome(ctx, err); errors.Is(err, state.ErrGroupDown) {
		a = f.cache.PartialAttr(&n.cached, &inode)
		f.fillEntry(n, &a, out)
		return nil
	} else if err != nil {
		f.Forget(uint64(n.id), 1)
		return err
	}
	f.fillEntry(n, &a, out)
	if a.Type() == namespace.Regular {
		f.cache.GiveOwner(ctx, &n.cached)
	}
	entryTTL, attrTTL := f.cache.EntryTTL(&n.cached, &a, kcache.Lookup{
		Name: kcache.Name{Dir: parent.Ino, Name: name}, Thread: ctx.Thread, Known: f.nodes.previouslyKnown(n),
		Before: before,
	})
	out.SetEntryTimeout(entryTTL)
	out.SetAttrTimeout(attrTTL)
	return nil
}

// standInEntry fills the reply with a stand-in for a file; see rename_race.go. The kernel may cache nothing of it.
func (f *filesystem) standInEntry(ino ids.Ino, inode *namespace.Inode, out *fuse.EntryOut) {
	out.NodeId = f.lookups.newStandIn(ino)
	out.Attr = fuse.Attr{
		Ino: uint64(ino), Mode: inode.Mode, Nlink: inode.Nlink, Rdev: inode.Rdev,
		Owner: fuse.Owner{Uid: inode.UID, Gid: inode.GID},
	}
}

// createdEntry fills the reply for a newly created inode and counts the kernel's reference. It never blocks.
func (f *filesystem) createdEntry(made *namespace.CreateResult, at kcache.Dentry, out *fuse.EntryOut) *node {
	n := f.nodes.refLive(made.Ino, &made.Inode, at)
	a := f.fs.Merge(n.file(), &made.Inode, contents.Attr{}) // the kernel refetches the attributes before it reads
	n.cached.NoteSize(0)
	f.fillEntry(n, &a, out)
	return n
}

// readEntry fills the reply for a live node whose reference is already counted. On failure it drops the
// reference.
func (f *filesystem) readEntry(ctx *state.Caller, n *node, inode *namespace.Inode, out *fuse.EntryOut) error {
	a, err := f.cache.Attr(ctx, &n.cached, inode, kcache.ForEntry)
	if err != nil {
		f.Forget(uint64(n.id), 1)
		return err
	}
	f.fillEntry(n, &a, out)
	return nil
}

// fillEntry fills the reply for a live node. The kernel may not cache the attributes.
func (f *filesystem) fillEntry(n *node, a *vfs.Attr, out *fuse.EntryOut) {
	f.fillAttr(n, a, &out.Attr)
	out.NodeId = uint64(n.id)
	if !a.IsDir() {
		out.Generation = n.fileGeneration(&a.Inode)
	}
	out.SetEntryTimeout(f.cache.ImplicitTTL())
}

// namespaceOf returns the namespace at a node's timestamp, or the current one if it is not historical.
func (f *filesystem) namespaceOf(ctx index.Scope, n *node) (index.Reader, error) {
	return f.reads.StateOf(ctx, n.file(), ids.Namespace)
}

// forTraversal is vfs.FileReader.InodeState, for the attributes that the kernel needs to walk a path through n.
// Those of the root need no quorum.
func (f *filesystem) forTraversal(ctx index.Scope, n *node) (index.Reader, error) {
	switch isRoot := n.Ino == f.cfg.Root && n.file().Live(); {
	case isRoot && n.virtual():
		return f.reads.ForRoot(ctx)
	case isRoot:
		return f.reads.RootState(ctx)
	case n.virtual(): // its attributes come from snapshots too, which no lease covers
		return f.namespaceOf(ctx, n)
	}
	return f.reads.InodeState(ctx, n.file())
}

// Forget drops count of the kernel's references to a node.
func (f *filesystem) Forget(id, count uint64) {
	if ino, gone := f.nodes.forget(id, count); gone {
		f.fs.Reaper.Mount.Unused(ino)
	}
}

// Access returns ENOSYS, which stops further ACCESS requests. The kernel checks permissions itself
// (default_permissions).
func (f *filesystem) Access(<-chan struct{}, *fuse.AccessIn) fuse.Status { return fuse.ENOSYS }

// Readlink returns the target of a symbolic link.
func (f *filesystem) Readlink(cancel <-chan struct{}, h *fuse.InHeader) (_ []byte, code fuse.Status) {
	n, err := f.node(h.NodeId)
	if err != nil {
		return nil, f.toStatus("readlink", err)
	}
	if n.Kind == history.Anchor {
		return []byte(n.Name), fuse.OK
	}
	ctx := f.caller(cancel, h)
	defer f.end(ctx, &code)
	r, err := f.reads.InodeState(ctx, n.file())
	if err != nil {
		return nil, f.toStatus("readlink", err)
	}
	inode, err := namespace.Stat(r, n.Ino)
	if err := f.history.CheckRetained(ctx, n.Node, n.file().StaleIfMissing(err)); err != nil {
		return nil, f.toStatus("readlink", err)
	}
	if inode.Type() != namespace.Symlink {
		return nil, fuse.EINVAL
	}
	if n.Kind == history.Historical {
		target, err := f.history.Viewer(ctx).LinkTarget(n.Node, r, inode.Target)
		return []byte(target), f.toStatus("readlink", err)
	}
	f.fs.Atimes.RecordRead(n.file(), 0, &inode)
	return []byte(inode.Target), fuse.OK
}
