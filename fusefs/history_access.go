package fusefs

import (
	"context"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// The kernel checks only the permissions that it is shown, which are the historical ones below the
// name that leads into history. The mount checks the rest (U20). To see every access, it lets the
// kernel cache neither the attributes of historical directories nor the names of historical files.
// The names of directories stay cached, because a failed revalidation would detach the working
// directories of other processes.

// HistoryAccess selects which users may use history through a mount.
type HistoryAccess uint8

// The values of Config.History.
const (
	HistoryOn   HistoryAccess = iota // every user, subject to permissions
	HistoryRoot                      // user ID 0 only
	HistoryOff                       // time travel names do not exist
)

// authorizer checks the access to history of one request's caller.
type authorizer struct {
	history *history
	ctx     *vfs.Caller
	creds   *vfs.Credentials // nil until needed
	current bool             // latest has already waited for the current namespace
}

func (h *history) authorizer(ctx *vfs.Caller) *authorizer { return &authorizer{history: h, ctx: ctx} }

func (v *authorizer) credentials() *vfs.Credentials {
	if v.creds == nil {
		c := proc.CredentialsOf(v.ctx.Thread)
		if c.Identified && !c.IsRoot() && proc.MayBeIdmapped(v.ctx.Thread, v.history.device) {
			c = vfs.Credentials{}
		}
		v.creds = &c
	}
	return v.creds
}

// admit applies Config.History.
func (v *authorizer) admit() error {
	if mode := v.history.access; mode == HistoryOff || mode == HistoryRoot && !v.credentials().Is(0) {
		return errs.AccessDenied
	}
	return nil
}

// latest returns the current namespace or, without a quorum, the newest one that this node has.
func (v *authorizer) latest() (index.Reader, error) {
	if !v.current {
		if err := v.history.awaitNamespace(v.ctx); err != nil {
			return nil, err
		}
		v.current = true
	}
	return v.history.store.Applied(ids.Namespace), nil
}

// awaitNamespace waits until Applied shows the current namespace, unless there is no quorum.
func (h *history) awaitNamespace(ctx context.Context) (err error) {
	if !h.reads.QuorumLost() || h.store.CanReadLatest(ids.Namespace) || vfs.IsRemote(h.store, ids.Namespace) {
		_, err = h.reads.forTraversal(ctx, h.nodes.find(uint64(rootID)))
	}
	return err
}

// livePath returns the directories from the root to a live directory.
func (v *authorizer) livePath(dir ids.Ino) ([]namespace.PathStep, error) {
	r, err := v.latest()
	if err != nil {
		return nil, err
	}
	return namespace.Path(r, v.history.nodes.root, dir)
}

// check fails with errs.AccessDenied unless the caller may search a directory and, if u is not
// zero, use one of its entries. A key.dir of 0 is the parent of the root.
func (v *authorizer) check(key searchKey, u inodeUse) error {
	if err := v.admit(); err != nil {
		return err
	}
	if _, err := v.latest(); err != nil {
		return err
	}
	then, err := v.history.reads.AsOf(v.ctx, ids.Namespace, key.at)
	if err != nil {
		return err
	}
	return v.checkIn(then, key, u)
}

// checkIn is check for a caller that has been admitted and has read then, the namespace at key.at.
func (v *authorizer) checkIn(then index.Reader, key searchKey, u inodeUse) (err error) {
	var s searchRules
	if key.dir != 0 {
		s, err = v.history.rules.search(then, key, 0)
	}
	if err == nil && u.want != 0 {
		s.rules, _, err = v.history.rules.use(then, s, u)
	}
	if err == nil && slices.ContainsFunc(s.rules, v.fails) {
		return errs.AccessDenied
	}
	return err
}

func (v *authorizer) fails(r rule) bool {
	c := v.credentials()
	return !c.May(r.perm, r.want) && !(r.deleted && c.Is(r.perm.UID))
}

// search checks the right to look up names in a directory that the kernel has not checked.
func (v *authorizer) search(dir ids.Ino, at hlc.Timestamp) error {
	return v.check(searchKey{dir: dir, at: at}, inodeUse{})
}

// list checks the right to read the names in a directory that the kernel has not checked.
func (v *authorizer) list(dir ids.Ino, at hlc.Timestamp) error {
	then, err := v.history.reads.AsOf(v.ctx, ids.Namespace, at)
	if err != nil {
		return err
	}
	return v.check(searchKey{dir: v.history.parentOf(then, dir), at: at}, inodeUse{ino: dir, want: namespace.MayRead})
}

// parentOf returns the parent of a directory, or 0 for the mount's root.
func (h *history) parentOf(r index.Reader, dir ids.Ino) (parent ids.Ino) {
	if dir != h.nodes.root {
		parent, _ = namespace.Parent(r, dir)
	}
	return parent
}

// authorize checks that the caller may reach a node and has a right on it; want may be 0.
func (v *authorizer) authorize(key nodeKey, want namespace.Right) error {
	if key.kind == kindLive {
		return nil
	}
	if key.kind != kindHistorical {
		return v.admit()
	}
	t := key.tree.Value()
	parent := searchKey{dir: key.parent, at: key.at}
	checked := !t.inSnapshots() // there, the kernel sees the snapshot's owner in place of the root's
	if checked && key.ino != t.top {
		parent.checkedFrom = t.top
	}
	return v.check(parent, inodeUse{ino: key.ino, name: key.name, want: want, checked: checked})
}

// answerAccess completes access(2) for a node that is not live. The kernel decides from the mode,
// and the mode keeps its write bits so that restored copies have them.
func (v *authorizer) answerAccess(key nodeKey, dir bool) error {
	in := proc.SyscallOf(v.ctx.Thread)
	switch mode := in.AccessMode(); {
	case key.kind == kindSnapshotsDir:
	case mode&unix.W_OK != 0 && !(dir && in.Climbs()): // ".." may lead back to a live directory
		return errs.ReadOnly
	case mode&unix.R_OK != 0 && !dir:
		return v.authorize(key, namespace.MayRead)
	}
	return nil
}

// accessFinder finds the timestamps at which a caller could use a directory.
type accessFinder struct {
	store   vfs.Store
	root    ids.Ino
	check   func(dir ids.Ino, at hlc.Timestamp) error // authorizer.search or authorizer.list
	changes map[ids.Ino][]hlc.Timestamp               // caches permissionChanges
}

func (v *authorizer) accessFinder(check func(ids.Ino, hlc.Timestamp) error) *accessFinder {
	return &accessFinder{v.history.store, v.history.nodes.root, check, map[ids.Ino][]hlc.Timestamp{}}
}

// first returns the first retained timestamp in [since, until) at which the check passes. It is
// later than since when, for example, cp -a filled a private directory and then opened it.
func (o *accessFinder) first(t nameBinding, since, until hlc.Timestamp) (hlc.Timestamp, error) {
	dir, retained := t.dir, t.readable(o.store, o.store.Retained())
	for at := retained.First(since); at < until; {
		// Stale means that an ancestor was thinned, which a later timestamp may not be.
		if err := o.check(dir, at); vfs.KindOf(err) != errs.AccessDenied && vfs.KindOf(err) != errs.Stale {
			return at, err
		}
		if o.changes[dir] == nil {
			o.changes[dir] = append(permissionChanges(o.store, o.root, dir), hlc.Latest)
		}
		next, _ := slices.BinarySearch(o.changes[dir], at+1)
		at = retained.First(o.changes[dir][next])
	}
	return 0, errs.AccessDenied
}

// permissionChanges returns, in ascending order, the timestamps at which dir or any directory that
// was ever above it, up to root, may have moved or got other permissions.
func permissionChanges(store vfs.Store, root, dir ids.Ino) (all []hlc.Timestamp) {
	from := store.Retained().From
	for dirs, i := []ids.Ino{dir}, 0; i < len(dirs); i++ {
		key := namespace.InodeKey(dirs[i])
		store.History(ids.Namespace, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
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
