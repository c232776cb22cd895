package restore

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"

	"dfs/internal/fs/command"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// asidePrefix begins the name of a live entry that waits for its rename or removal.
const asidePrefix = ".dfs-moved-"

// A rename is one step that moves a live entry.
type rename struct {
	file     *entry
	from     *entry
	to       *item
	oldName  string
	newName  string
	occupant *entry // what has the new name at that point, or nil
	flags    namespace.RenameFlags
}

// order turns the matched trees into the steps of the plan.
//
// Renames come first, because they take kept entries out of the directories that go. They run from the top
// down. The target of each is then already in its final place, and so cannot be below the directory that moves.
// Removals come next, which makes room in the quotas for the new files.
func (p *planner) order() error {
	for _, it := range slices.Backward(p.items) {
		if (it.moved || it.early) && it.parent.cur == nil {
			it.parent.early = true
		}
	}
	for _, it := range p.items {
		if it.early {
			p.earlyDirs = append(p.earlyDirs, it)
			if it.occupant() != nil {
				p.asides = append(p.asides, moveAside(it))
			}
		}
	}
	for _, it := range p.items {
		if it.moved {
			p.orderRename(it)
		}
	}
	if err := p.orderNewNames(); err != nil {
		return err
	}
	return p.orderRemovals()
}

// newRename returns the step that gives an entry a name in a directory, and applies it to the live tree.
func newRename(e *entry, to *item, name string, flags namespace.RenameFlags) rename {
	r := rename{file: e, from: e.dir, oldName: e.name, to: to, newName: name, occupant: to.cur.child(name), flags: flags}
	delete(r.from.children, r.oldName)
	if flags == namespace.RenameExchange {
		r.occupant.moveTo(r.from, r.oldName)
	}
	if to.cur != nil {
		e.moveTo(to.cur, name)
	} else {
		e.dir = nil // a new directory has no entry
	}
	to.dirty = true
	if r.from.item != nil {
		r.from.item.dirty = true
	}
	return r
}

// moveAside returns the step that frees an item's name.
func moveAside(it *item) rename {
	name := fmt.Sprintf("%s%016x", asidePrefix, rand.Uint64())
	return newRename(it.occupant(), it.parent, name, namespace.RenameNoReplace)
}

// orderRename adds the steps that move an item's entry to its place. Where one operation can do that, other
// programs never find the name missing.
func (p *planner) orderRename(it *item) {
	e := it.cur
	flags := namespace.RenameNoReplace
	switch occupant := it.occupant(); {
	case occupant == e: // an exchange has put it there
		return
	case occupant == nil:
	case replaceable(occupant, it):
		flags = 0
		occupant.replaced = true
	case occupant.dir == e.dir, occupant.item != nil && occupant.item.occupant() == e && !occupant.holds(e):
		flags = namespace.RenameExchange
	default:
		p.renames = append(p.renames, moveAside(it))
	}
	p.renames = append(p.renames, newRename(e, it.parent, it.name, flags))
}

// holds reports whether e is a directory above another entry.
func (e *entry) holds(other *entry) bool {
	for other != nil && other != e {
		other = other.dir
	}
	return other == e
}

// replaceable reports whether a rename of an item's inode can remove an entry. It would do nothing if both
// were the same inode.
func replaceable(e *entry, it *item) bool {
	return e.surplus() && !e.IsDir() && !it.isDir() && e.ino != cmp.Or(it.linkTo, it).ino
}

// orderNewNames lists the inodes to create or change, and the hard links. A new inode in a directory that
// programs can see is completed under a temporary name.
func (p *planner) orderNewNames() error {
	taken := map[string]bool{} // the source may be a moment at which another restore was under way
	for _, it := range p.items {
		if command.IsStaging(it.name) {
			taken[it.name] = true
		}
	}
	for _, it := range p.items {
		dir := it.parent
		if dir.cur != nil && (it.isNew() || it.moved) {
			if err := p.user.mayChangeEntries(dir.cur.inodeState); err != nil {
				return pathError(dir.path, err)
			}
		}
		if it.update && !it.early {
			p.inodes = append(p.inodes, it)
		}
		dir.dirty = dir.dirty || it.isNew()
		if !it.isNew() || it.early {
			continue
		}
		if e := it.occupant(); e != nil && replaceable(e, it) {
			it.replaces = e
			e.replaced = true
		}
		it.hidden = it.isDir()
		if it.linkTo != nil {
			p.links = append(p.links, it)
		}
		if !dir.hidden {
			if err := p.stage(it, taken); err != nil {
				return err
			}
		}
	}
	return nil
}

// stage gives an item a temporary name. That depends only on the final name and the user, so that a
// repetition finds and removes what a crash has left.
func (p *planner) stage(it *item, taken map[string]bool) error {
	hash := fnv.New64a()
	for it.staging == "" || taken[it.staging] || it.parent.passive && p.movedTo(it.parent.ino, it.staging) {
		fmt.Fprint(hash, p.user.UID, "/", it.name)
		it.staging = fmt.Sprintf("%s%016x", command.StagingPrefix, hash.Sum64())
	}
	if !it.parent.passive {
		return nil // the plan has all entries of the directory
	}
	left, err := p.readEntry(it.parent.cur, it.staging)
	return cmp.Or(err, p.addTree(left))
}

// movedTo reports whether a name refers to an inode that was created under another. No restore has left that.
func (p *planner) movedTo(dir ids.Ino, name string) bool {
	ino, _, err := namespace.Lookup(p.now, dir, name)
	if err != nil {
		return false
	}
	inode, _ := namespace.Stat(p.now, ino)
	return int64(p.boundSince(dir, name)) != inode.Btime
}

// orderRemovals lists the surplus entries that no rename replaces, and checks that the caller may remove all.
func (p *planner) orderRemovals() error {
	for _, e := range slices.Backward(p.entries) {
		if !e.surplus() {
			continue
		}
		if err := cmp.Or(p.user.mayRemove(e.dir.inodeState, e.inodeState), e.unlisted); err != nil {
			return pathError(e.path, err)
		}
		if e.IsDir() && retain.HasSnapshots(p.now, e.ino) {
			return hint.Add(errs.New(errs.NotEmpty, "%q has snapshots, and the restore would remove it", e.path),
				"move it out of the tree; see dfs snapshot list")
		}
		if e.dir.item != nil {
			e.dir.item.dirty = true
		}
		if !e.replaced {
			p.removals = append(p.removals, e)
		}
	}
	return nil
}
