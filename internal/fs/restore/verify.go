package restore

import (
	"cmp"
	"errors"
	"sync"

	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// errConflict is the cause of the errors that a new plan may avoid.
var errConflict = errors.New("another program changed it during the restore")

const conflictHint = "stop the programs that change it, and run the command again"

func conflictAt(path string) error { return errs.Wrap(errs.Busy, errConflict, "%q", path) }

// A verifier checks that the assumptions of a plan still hold for the next batch. Other programs go on
// changing the tree, and the caller can delay each batch for as long as it likes, by not reading the replies.
// It is safe for concurrent use.
type verifier struct {
	*plan
	now  index.Reader
	dirs sync.Map // the results of inTree
}

// verify fails with errConflict unless holds is true for each index below count. holds also returns a path,
// which must pass checkUnchanged.
func (r *runner) verify(count int, holds func(v *verifier, i int) (path string, ok bool)) error {
	now, err := r.reads.Latest(r.c.Ctx, ids.Namespace)
	if err != nil {
		return err
	}
	v := &verifier{plan: r.plan, now: now}
	paths := make([]string, count)
	err = state.InParallel(r.store.Scheduler(), count, func(i int) error {
		path, ok := holds(v, i)
		if !ok {
			return conflictAt(path)
		}
		paths[i] = path
		return nil
	})
	if err == nil {
		err = r.checkUnchanged(paths)
	}
	return cmp.Or(r.c.Ctx.ReadErr(), err)
}

func (v *verifier) lookup(dir ids.Ino, name string) ids.Ino {
	ino, _, _ := namespace.Lookup(v.now, dir, name)
	return ino
}

// inTree reports whether a directory is the top, under its final or its temporary name, or is below that.
func (v *verifier) inTree(dir ids.Ino, depth int) bool {
	if known, ok := v.dirs.Load(dir); ok {
		return known.(bool)
	}
	in := dir == v.lookup(v.holder.ino, v.top.name) || v.top.staging != "" && dir == v.lookup(v.holder.ino, v.top.staging)
	if !in && dir != v.holder.ino && dir != ids.RootIno && depth < history.MaxDepth {
		parent, err := namespace.Parent(v.now, dir)
		in = err == nil && v.inTree(parent, depth+1)
	}
	v.dirs.Store(dir, in)
	return in
}

// permitted reports whether the plan's checks of permissions hold for an inode. planned is nil for one that the
// restore has created. An ordinary user's restore changes no owner, and the permissions only of the user's files.
func (v *verifier) permitted(ino ids.Ino, planned *entry) bool {
	now, err := namespace.Stat(v.now, ino)
	switch {
	case err != nil || now.Nlink == 0:
		return false
	case planned == nil:
		return v.user.controls(now.UID, now.GID) || now.UID == v.user.UID
	case now.Flags&^hintFlags != planned.Flags&^hintFlags:
		return false
	}
	return v.user.controls(now.UID, now.GID) || now.UID == planned.UID &&
		(v.user.owns(planned.inodeState) || namespace.PermissionOf(v.now, ino, &now) == planned.perm)
}

// directory reports whether the restore may go on to change the entries of a directory.
func (v *verifier) directory(ino ids.Ino, planned *entry) bool {
	return v.permitted(ino, planned) && (ino == v.holder.ino || v.inTree(ino, 0))
}

// has reports whether a name refers to the planned entry, or is free if that is nil.
func (v *verifier) has(dir ids.Ino, name string, e *entry) bool {
	if ino := v.lookup(dir, name); e == nil || ino != e.ino {
		return e == nil && ino == 0
	}
	return v.permitted(e.ino, e)
}

// disposable reports whether the restore may remove whatever has a name for which e was planned. A file that is
// newer than the plan is surplus too. Otherwise a program that saves a file all the time would defeat every plan.
func (v *verifier) disposable(dir ids.Ino, name string, e *entry) bool {
	ino, typ, err := namespace.Lookup(v.now, dir, name)
	if err != nil || v.has(dir, name, e) {
		return true
	}
	if v.req.UnchangedSince != 0 {
		return false
	}
	parent, _ := namespace.Stat(v.now, dir)
	return v.req.At != 0 && v.req.To == "" && ino > v.lastInode && typ != namespace.Directory &&
		(v.user.privileged || parent.Mode&namespace.ModeSticky == 0)
}

// inode reports whether the restore may go on to create or change the inode of an item.
func (v *verifier) inode(it *item) bool {
	switch {
	case it.ino == 0:
		return v.directory(it.parent.ino, it.parent.cur)
	case it.isDir():
		return v.permitted(it.ino, it.cur) && v.inTree(it.ino, 0)
	case !v.directory(it.parent.ino, it.parent.cur) || !v.has(it.parent.ino, it.name, it.cur):
		return false
	}
	now, _ := namespace.Stat(v.now, it.ino)
	inside := uint32(0)
	if now.Nlink > 1 {
		namespace.Links(v.now, it.ino, func(dir ids.Ino, _ string) bool {
			if v.inTree(dir, 0) {
				inside++
			}
			return true
		})
	}
	return now.Nlink == 1 || inside == now.Nlink
}

func (v *verifier) rename(r rename) bool {
	return v.directory(r.from.ino, r.from) && v.directory(r.to.ino, r.to.cur) && v.has(r.from.ino, r.oldName, r.file) &&
		(v.has(r.to.ino, r.newName, r.occupant) || r.flags == 0 && v.disposable(r.to.ino, r.newName, r.occupant))
}

// staged reports whether an item may get its final name. A restore on another mount may have taken over the
// temporary one.
func (v *verifier) staged(it *item) bool {
	dir := it.parent
	return v.directory(dir.ino, dir.cur) && v.lookup(dir.ino, it.staging) == it.ino &&
		v.disposable(dir.ino, it.name, it.replaces)
}
