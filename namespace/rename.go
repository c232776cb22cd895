package namespace

import (
	"math"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// A move is a Rename with its names resolved to inodes.
type move struct {
	Rename
	c              *change
	oldDir, newDir *loadedInode
	from           *loadedInode // inode at the old name
	to             *loadedInode // inode at the new name, or nil
}

func (o Rename) apply(c *change) (errs.Kind, []byte) {
	m := move{Rename: o, c: c}
	if kind := m.resolve(); kind != errs.OK {
		return kind, nil
	}
	if m.from == m.to {
		// Both names are links to one inode. POSIX requires a no-op that leaves even the times
		// alone.
		return errs.OK, RenameResult{Ino: m.from.ino}.encode()
	}
	if kind := m.checkQuotas(); kind != errs.OK {
		return kind, nil
	}
	exchange := o.Flags&RenameExchange != 0
	run := m.replace
	if exchange {
		run = m.exchange
	}
	kind, result := run()
	if kind == errs.OK && m.oldDir != m.newDir {
		c.moveQuota(m.from, m.newDir)
		if exchange {
			c.moveQuota(m.to, m.oldDir)
		}
	}
	return kind, result
}

// checkQuotas checks whether the inodes may cross the quota boundaries between the two directories.
func (m *move) checkQuotas() errs.Kind {
	c := m.c
	exchange := m.Flags&RenameExchange != 0
	switch {
	case !c.withinQuotaTree(m.from, m.oldDir, m.newDir), exchange && !c.withinQuotaTree(m.to, m.newDir, m.oldDir):
		return errs.CrossDevice
	case m.oldDir == m.newDir:
		return errs.OK
	}
	kind := c.admitQuota(m.from, m.newDir, m.Flags)
	if kind == errs.OK && exchange {
		return c.admitQuota(m.to, m.oldDir, m.Flags)
	}
	return kind
}

// resolve loads the inodes and runs the checks common to replace and exchange. It checks in the
// same order as Linux, so that invalid calls fail with the same errors.
func (m *move) resolve() errs.Kind {
	const known = RenameNoReplace | RenameExchange | RenameWhiteout | RenameAdmitted
	exchange := m.Flags&RenameExchange != 0
	if m.Flags&^known != 0 || exchange && m.Flags&^RenameAdmitted != RenameExchange {
		return errs.Invalid
	}
	var kind errs.Kind
	m.oldDir, m.from, kind = m.c.loadForRemoval(m.OldParent, m.OldName)
	if kind != errs.OK {
		return kind
	}
	m.newDir, m.to, kind = m.c.loadForRemoval(m.NewParent, m.NewName)
	if kind == errs.NotFound && !exchange {
		m.newDir, kind = m.c.dir(m.NewParent) // the name may be missing, but not the directory
	}
	switch {
	case kind != errs.OK:
		return kind
	case m.to != nil && m.Flags&RenameNoReplace != 0:
		return errs.Exists
	case m.oldDir == m.newDir:
	case m.c.within(m.newDir, m.from), exchange && m.c.within(m.oldDir, m.to):
		return errs.Invalid
	}
	return errs.OK
}

// within reports whether dir is n or a descendant of n (T3). The kernel's own check is not enough:
// if two mounts run "mv a b/" and "mv b a/" at once, both kernels agree, and the two directories
// would form a loop that is cut off from the root.
func (c *change) within(dir, n *loadedInode) bool {
	if !n.IsDir() {
		return false
	}
	ancestor := dir.Inode
	limit := Count(c.r)
	for at, depth := dir.ino, uint64(0); ; depth++ {
		switch {
		case at == n.ino:
			return true
		case at == ids.RootIno:
			return false
		case depth > limit:
			panicf("T3: directory %d is its own ancestor", at)
		}
		at = ancestor.Parent
		up, err := Stat(c.r, at)
		if err != nil {
			panicf("T3: parent directory %d does not exist", at)
		}
		ancestor = up
	}
}

// reparent records that n moves between two directories.
func (m *move) reparent(n, from, to *loadedInode) {
	switch {
	case n.IsDir():
		from.Nlink--
		to.Nlink++
		n.Parent = to.ino
		// The tree may be leaving the root of a confined client. With an exclusive lease in the
		// tree, that client could go on changing files there, so such leases must end first.
		if from != to {
			m.c.trees = append(m.c.trees, n.ino)
		}
	case from != to:
		n.Parent = to.ino
	}
}

// atLinkLimit reports whether another subdirectory would overflow dir's link count.
func atLinkLimit(dir *loadedInode) bool { return dir.Nlink == math.MaxUint32 }

func (m *move) exchange() (errs.Kind, []byte) {
	c := m.c
	from := m.from
	to := m.to
	if m.oldDir != m.newDir {
		if from.IsDir() && !to.IsDir() && atLinkLimit(m.newDir) ||
			to.IsDir() && !from.IsDir() && atLinkLimit(m.oldDir) {
			return errs.TooManyLinks, nil
		}
		m.reparent(from, m.oldDir, m.newDir)
		m.reparent(to, m.newDir, m.oldDir)
	}
	c.deleteLink(m.oldDir, m.OldName, from)
	c.deleteLink(m.newDir, m.NewName, to)
	c.putEntry(m.oldDir, m.OldName, to)
	c.putEntry(m.newDir, m.NewName, from)
	c.touch(from)
	c.touch(to)
	c.touchDir(m.oldDir)
	c.touchDir(m.newDir)
	return errs.OK, RenameResult{Ino: from.ino, Replaced: to.ino, Type: to.Type()}.encode()
}

func (m *move) replace() (errs.Kind, []byte) {
	c := m.c
	from := m.from
	to := m.to
	switch {
	case m.Flags&RenameWhiteout != 0 && c.atFileLimit(m.oldDir):
		return errs.OverQuota, nil // As on other filesystems, the whiteout is charged before the rename frees an inode.
	case to == nil:
		if from.IsDir() && m.oldDir != m.newDir && atLinkLimit(m.newDir) {
			return errs.TooManyLinks, nil
		}
	case from.IsDir() && !to.IsDir():
		return errs.NotDirectory, nil
	case !from.IsDir() && to.IsDir():
		return errs.IsDirectory, nil
	case to.Entries > 0 || to.IsDir() && retain.HasSnapshots(c.r, to.ino):
		return errs.NotEmpty, nil
	}
	res := RenameResult{Ino: from.ino}
	if to != nil {
		m.newDir.Entries--
		c.deleteLink(m.newDir, m.NewName, to)
		res.Replaced = to.ino
		res.Type = to.Type()
		res.Orphan = c.dropLink(m.newDir, to)
	}
	c.deleteEntry(m.oldDir, m.OldName, from)
	m.oldDir.Entries--
	c.touchDir(m.oldDir)
	m.reparent(from, m.oldDir, m.newDir)
	c.touch(from)
	c.link(m.newDir, m.NewName, from)
	if m.Flags&RenameWhiteout != 0 {
		whiteout := Inode{
			Mode: CharDev.Mode(), UID: m.UID, GID: m.GID, Nlink: 1, Quota: c.quotaOf(m.oldDir).quotaID(),
			Home: m.oldDir.ino,
		}
		c.link(m.oldDir, m.OldName, c.add(whiteout))
	}
	return errs.OK, res.encode()
}
