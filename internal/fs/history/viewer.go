package history

import (
	"slices"
	"time"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// Access selects which users may use history through a mount.
type Access uint8

// The values of Access.
const (
	On       Access = iota // every user, subject to permissions
	RootOnly               // user ID 0 only
	Off                    // time travel names do not exist
)

// A Viewer shows history to the caller of one request, and checks its permissions (HI2). It is safe
// for concurrent use once it has its credentials and Latest has returned.
type Viewer struct {
	history   *History
	ctx       *state.Caller
	creds     *state.Credentials // nil until needed
	snapshots []hlc.Timestamp    // see Focus
}

// Viewer returns the Viewer for a request. It reads the caller's credentials only if a rule needs them.
func (h *History) Viewer(ctx *state.Caller) *Viewer { return &Viewer{history: h, ctx: ctx} }

// ViewerAs returns a Viewer for a caller whose credentials are known.
func (h *History) ViewerAs(ctx *state.Caller, creds *state.Credentials) *Viewer {
	return &Viewer{history: h, ctx: ctx, creds: creds}
}

func (v *Viewer) credentials() *state.Credentials {
	if v.creds == nil {
		c := v.history.kernel.Credentials(v.ctx.Thread)
		if !c.Identified {
			c = v.ctx.Sender()
		}
		v.creds = &c
	}
	return v.creds
}

// Admit fails with errs.AccessDenied unless Config.Access lets the caller use history.
func (v *Viewer) Admit() error {
	if mode := v.history.access; mode == Off || mode == RootOnly && !v.credentials().Is(0) {
		return errs.AccessDenied
	}
	return nil
}

// Latest returns the current namespace or, without a quorum, the newest one that this node has.
func (v *Viewer) Latest() (index.Reader, error) {
	if !v.ctx.SawNamespace.Load() {
		if err := v.history.awaitNamespace(v.ctx); err != nil {
			return nil, err
		}
	}
	return v.history.store.Applied(v.ctx, ids.Namespace), nil
}

// awaitNamespace waits until Applied shows the current namespace, unless there is no quorum.
func (h *History) awaitNamespace(ctx index.Scope) (err error) {
	if h.store.CanReadLatest(ids.Namespace) {
		h.reads.MarkAvailable()
	} else if !h.reads.QuorumLost() || state.IsRemote(h.store, ids.Namespace) {
		_, err = h.reads.ForRoot(ctx)
	}
	if c, ok := ctx.(*state.Caller); ok && err == nil {
		c.SawNamespace.Store(true)
	}
	return err
}

// isLeased reports whether the cached rules for searching a directory are current without a read of the namespace. On a
// client, that read would be a round trip for each component of each path.
func (h *History) isLeased(ctx index.Scope, key searchKey) bool {
	if !state.IsRemote(h.store, ids.Namespace) {
		return false
	}
	before, ok := h.rules.cached(key)
	if !ok || !h.reads.Leased(ctx, before.basis) {
		return false
	}
	return before.changes == h.rules.changes.Load() // a new lease may have brought news
}

// livePath returns the directories from the root to a live directory.
func (v *Viewer) livePath(dir ids.Ino) ([]namespace.PathStep, error) {
	r, err := v.Latest()
	if err != nil {
		return nil, err
	}
	return namespace.Path(r, v.history.root, dir)
}

// check fails with errs.AccessDenied unless the caller may search a directory and, if u is not
// zero, use one of its entries. A key.dir of 0 is the parent of the root.
func (v *Viewer) check(key searchKey, u inodeUse) error {
	if err := v.Admit(); err != nil {
		return err
	}
	if u.want != 0 || v.ctx.SawNamespace.Load() || !v.history.isLeased(v.ctx, key) {
		if _, err := v.Latest(); err != nil {
			return err
		}
	}
	if s, ok := v.history.rules.cached(key); ok && len(s.rules) == 0 && u.want == 0 {
		return nil // the usual case, which needs no reader
	}
	then, err := v.history.reads.AsOf(v.ctx, ids.Namespace, key.at)
	if err != nil {
		return err
	}
	return v.checkIn(then, key, u)
}

// checkIn is check for a caller that has been admitted and has read then, the namespace at key.at.
func (v *Viewer) checkIn(then index.Reader, key searchKey, u inodeUse) (err error) {
	var s searchRules
	if key.dir != 0 {
		s, err = v.history.rules.search(v.ctx, then, key, 0)
	}
	if err == nil && u.want != 0 {
		s.rules, _, err = v.history.rules.use(v.ctx, then, s, u)
	}
	if err == nil && slices.ContainsFunc(s.rules, v.fails) {
		return errs.AccessDenied
	}
	return err
}

// A Use is the exercise of a right on the inode that a name referred to at a timestamp.
type Use struct {
	At   hlc.Timestamp
	Dir  ids.Ino // 0 for the root of the mount
	Name string  // in Dir; not needed for a directory
	Ino  ids.Ino
	Want namespace.Right
}

// CheckUse fails with errs.AccessDenied unless the caller may reach an inode and has the right on it,
// and with errs.Stale if the permissions are not retained. then is the namespace at u.At. The caller
// must have passed Admit and called Latest.
func (v *Viewer) CheckUse(then index.Reader, u Use) error {
	return v.checkIn(then, searchKey{dir: u.Dir, at: u.At}, inodeUse{ino: u.Ino, name: u.Name, want: u.Want})
}

func (v *Viewer) fails(r rule) bool {
	c := v.credentials()
	return !c.May(r.perm, r.want) && !(r.deleted && c.Is(r.perm.UID))
}

// CheckSearch checks the right to look up names in a directory that the kernel has not checked.
func (v *Viewer) CheckSearch(dir ids.Ino, at hlc.Timestamp) error {
	return v.check(searchKey{dir: dir, at: at}, inodeUse{})
}

// CheckList checks the right to read the names in a directory that the kernel has not checked.
func (v *Viewer) CheckList(dir ids.Ino, at hlc.Timestamp) error {
	then, err := v.history.reads.AsOf(v.ctx, ids.Namespace, at)
	if err != nil {
		return err
	}
	return v.check(searchKey{dir: v.history.ParentOf(then, dir), at: at}, inodeUse{ino: dir, want: namespace.MayRead})
}

// ParentOf returns the parent of a directory, or 0 for the mount's root.
func (h *History) ParentOf(r index.Reader, dir ids.Ino) (parent ids.Ino) {
	if dir != h.root {
		parent, _ = namespace.Parent(r, dir)
	}
	return parent
}

// Authorize checks that the caller may reach a node and has a right on it; want may be 0.
func (v *Viewer) Authorize(n Node, want namespace.Right) error {
	if n.Kind == Live {
		return nil
	}
	if n.Kind != Historical {
		return v.Admit()
	}
	t := n.Tree.Value()
	if n.Ino != t.Top && want != 0 {
		if err := v.checkTop(t, n.At); err != nil {
			return err
		}
	}
	return v.check(n.parentKey(), inodeUse{ino: n.Ino, name: n.Name, want: want, checked: !n.IsSnapshotDir()})
}

// parentKey returns the search that leads to a historical node.
func (n Node) parentKey() searchKey {
	parent := searchKey{dir: n.Parent, at: n.At}
	// A path leads through the top, which is authorized each time, and from there the kernel checks the
	// historical permissions. But for @snapshots/NAME it sees the snapshot's owner and mode instead.
	if t := n.Tree.Value(); n.Ino != t.Top {
		parent.checked = n.Parent != t.Top || !t.inSnapshots()
		parent.checkedAbove = true
	}
	return parent
}

// A pass says that a thread has passed checkTop.
type pass struct {
	thread, uid, gid uint32
	top              searchKey
}

// passTTL is how long a pass counts. It spares a program in a private directory the reading of its credentials
// for every file. It covers only historical permissions, which do not change, so the thread could just have
// opened the file anyway.
const passTTL = 100 * time.Millisecond

// checkTop checks the way into a tree once more when something in it is opened, because a file handle or an
// inherited working directory bypasses that.
func (v *Viewer) checkTop(t Tree, at hlc.Timestamp) error {
	passes := &v.history.passes
	top := searchKey{dir: t.Top, at: at, checked: !t.inSnapshots()}
	p := pass{v.ctx.Thread, v.ctx.UID, v.ctx.GID, top}
	if _, ok := passes.Load(p); ok {
		return nil
	}
	err := index.Outcome(v.ctx, v.check(top, inodeUse{}))
	if err == nil && v.creds != nil && p.thread != 0 {
		passes.Store(p, true)
		time.AfterFunc(passTTL, func() { passes.Delete(p) })
	}
	return err
}

// Reachable removes the bindings that the caller could not look up at any retained timestamp.
func (v *Viewer) Reachable(bindings []Binding) []Binding {
	finder := v.accessFinder(v.CheckSearch)
	return slices.DeleteFunc(bindings, func(t Binding) bool { return findVisible(finder, []Binding{t}) != nil })
}

// FirstReachable returns the first retained timestamp of a binding at which the caller could look it
// up. It fails with errs.AccessDenied if there is none.
func (v *Viewer) FirstReachable(t Binding) (hlc.Timestamp, error) {
	return v.accessFinder(v.CheckSearch).first(t, t.Since, t.Until)
}

// accessFinder finds the timestamps at which a caller could use a directory.
type accessFinder struct {
	ctx      index.Scope
	store    Store
	root     ids.Ino
	retained func() retention.Retained
	check    func(dir ids.Ino, at hlc.Timestamp) error // Viewer.CheckSearch or Viewer.CheckList
	changes  map[ids.Ino][]hlc.Timestamp               // caches permissionChanges
}

func (v *Viewer) accessFinder(check func(ids.Ino, hlc.Timestamp) error) *accessFinder {
	return &accessFinder{v.ctx, v.history.store, v.history.root, v.Retained, check, map[ids.Ino][]hlc.Timestamp{}}
}

// first returns the first retained timestamp in [since, until) at which the check passes. It is
// later than since when, for example, cp -a filled a private directory and then opened it.
func (o *accessFinder) first(t Binding, since, until hlc.Timestamp) (hlc.Timestamp, error) {
	dir := t.Dir
	retained := t.Readable(o.ctx, o.store, o.retained())
	for at := retained.First(since); at < until; {
		// Stale means that an ancestor was thinned, which a later timestamp may not be.
		if err := o.check(dir, at); state.KindOf(err) != errs.AccessDenied && state.KindOf(err) != errs.Stale {
			return at, err
		}
		if o.changes[dir] == nil {
			o.changes[dir] = append(permissionChanges(o.ctx, o.store, o.root, dir), hlc.Latest)
		}
		next, _ := slices.BinarySearch(o.changes[dir], at+1)
		at = retained.First(o.changes[dir][next])
	}
	return 0, errs.AccessDenied
}

// permissionChanges returns, in ascending order, the timestamps at which dir or any directory that
// was ever above it, up to root, may have moved or got other permissions.
func permissionChanges(ctx index.Scope, store Store, root, dir ids.Ino) (all []hlc.Timestamp) {
	from := store.Retained(ctx).From
	for dirs, i := []ids.Ino{dir}, 0; i < len(dirs); i++ {
		key := namespace.InodeKey(dirs[i])
		store.History(ctx, ids.Namespace, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
			if inode, err := namespace.DecodeInode(value); err == nil && !deleted {
				if since <= from || inode.Mtime != int64(since) { // otherwise only the entries changed
					all = append(all, since)
				}
				if dirs[i] != root && !slices.Contains(dirs, inode.Parent) {
					dirs = append(dirs, inode.Parent)
				}
			}
			return true
		})
	}
	slices.Sort(all)
	return all
}
