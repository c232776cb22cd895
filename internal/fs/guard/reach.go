package guard

import (
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// maxSteps bounds the directories and links that one decision examines. It suffices for a file that has
// namespace.MaxLinks links, each in a directory of its own.
const maxSteps = 1 << 18

// step accounts for one examined row, and reports whether the check may go on.
func (c *check) step() bool {
	c.steps--
	return c.steps >= 0
}

// A view answers what a confined client can reach in one state of the namespace.
type view struct {
	*check
	names index.Reader
	// current means that names is the newest state, in which a missing directory has been deleted.
	current bool
	dirs    map[ids.Ino]bool // results of contains
}

func (c *check) newView(names index.Reader, current bool) *view {
	return &view{check: c, names: names, current: current}
}

// require fails with errUnreachable unless the client reaches all of inos now.
func (c *check) require(inos ...ids.Ino) error {
	for _, ino := range inos {
		if !c.now.reaches(ino) {
			return errUnreachable
		}
	}
	return nil
}

// reaches reports whether an inode is within the client's grant.
func (v *view) reaches(ino ids.Ino) bool {
	if !v.confined {
		return true
	}
	inode, err := namespace.Stat(v.names, ino)
	switch {
	case err == nil && inode.IsDir():
		return v.contains(ino)
	case err != nil || inode.Nlink == 0:
		orphan, _ := namespace.GetOrphan(v.names, ino)
		return v.contains(orphan.Dir)
	}
	// Unlike the scan, this check is answered from caches.
	if l := v.linked.get(ino); l.dir != 0 && v.contains(l.dir) {
		if _, ok := v.names.Get(namespace.LinkKey(ino, l.dir, l.name)); ok {
			return true
		}
	}
	inside := false
	namespace.Links(v.names, ino, func(dir ids.Ino, name string) bool {
		inside = v.contains(dir)
		if inside {
			v.linked.put(ino, link{dir, name})
		}
		return !inside && v.step()
	})
	return inside
}

// A link is a directory entry. The zero value is none.
type link struct {
	dir  ids.Ino
	name string
}

// contains reports whether dir is the root or a directory below it.
func (v *view) contains(dir ids.Ino) bool {
	var path []ids.Ino
	inside, known := v.dirs[dir]
	for !known && dir != v.cfg.Root && dir > ids.RootIno && v.step() {
		path = append(path, dir)
		dir = v.parent(dir)
		inside, known = v.dirs[dir]
	}
	inside = inside || dir == v.cfg.Root
	if v.dirs == nil && len(path) > 0 {
		v.dirs = map[ids.Ino]bool{}
	}
	for _, dir := range path {
		v.dirs[dir] = inside
	}
	return inside
}

// parent returns the parent of a directory, or 0 if dir is none. An orphan may outlive its
// directory, so a deleted one stays where it was last.
func (v *view) parent(dir ids.Ino) ids.Ino {
	inode, err := namespace.Stat(v.names, dir)
	if err != nil && v.current {
		inodeKey := namespace.InodeKey(dir)
		v.cfg.State.History(v.ctx, ids.Namespace, inodeKey, func(_ hlc.Timestamp, value []byte, deleted bool) bool {
			if !deleted {
				inode, _ = namespace.DecodeInode(value)
			}
			return deleted
		})
	}
	if !inode.IsDir() {
		return 0
	}
	return inode.Parent
}

// requireAt fails with errUnreachable unless the client may read an inode at t.
func (c *check) requireAt(ino ids.Ino, t hlc.Timestamp) error {
	if until := c.until.get(ino); until > 0 && t <= until || c.now.reaches(ino) || c.pinLists(ino, t) {
		return nil
	}
	if !c.fresh {
		return errUnreachable
	}
	return c.requirePast(ino, t)
}

// requirePast fails with errUnreachable unless the client could reach an inode at t or later. The
// check must be fresh.
func (c *check) requirePast(ino ids.Ino, t hlc.Timestamp) error {
	if until := c.until.get(ino); until > 0 && t <= until {
		return nil
	}
	if t > index.TimestampOf(c.now.names) || !c.step() {
		return errUnreachable
	}
	then, err := c.cfg.State.ReadAt(c.ctx, ids.Namespace, t)
	if err != nil && errs.KindOf(err) != errs.BeforeBeginning {
		return unavailable(err)
	}
	if err != nil || !c.newView(then, false).reaches(ino) || !c.intact(t) {
		return errUnreachable
	}
	c.until.update(ino, func(old hlc.Timestamp) hlc.Timestamp { return max(old, t) })
	return nil
}
