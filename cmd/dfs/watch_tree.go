package main

import (
	"path/filepath"
	"slices"

	"dfs/internal/control"
	"dfs/internal/ids"
)

// tree maps inodes to paths below the watched directory. It keeps tracking directories that were
// moved out, because they may be moved back.
type tree struct {
	root  ids.Ino
	path  string                       // path of the root, as printed
	known map[ids.Ino]bool             // directories whose entries are all tracked
	names map[ids.Ino]control.Dentry   // first name of each inode
	links map[ids.Ino][]control.Dentry // additional hard links
}

func newTree(root ids.Ino, path string) *tree {
	return &tree{
		root: root, path: path, known: map[ids.Ino]bool{}, names: map[ids.Ino]control.Dentry{},
		links: map[ids.Ino][]control.Dentry{},
	}
}

// track marks a directory's entries as tracked.
func (t *tree) track(dir ids.Ino) { t.known[dir] = true }

// add records a name of an inode.
func (t *tree) add(ino ids.Ino, at control.Dentry) {
	if _, more := t.names[ino]; more {
		t.links[ino] = append(t.links[ino], at)
	} else {
		t.names[ino] = at
	}
}

func same(a, b control.Dentry) bool { return a.Parent == b.Parent && string(a.Name) == string(b.Name) }

// remove deletes a name, and the inode with its last name.
func (t *tree) remove(ino ids.Ino, at control.Dentry) {
	others := t.links[ino]
	if p, ok := t.names[ino]; !ok || !same(p, at) {
		others = slices.DeleteFunc(others, func(p control.Dentry) bool { return same(p, at) })
	} else if len(others) > 0 {
		t.names[ino], others = others[0], others[1:]
	} else {
		delete(t.names, ino)
	}
	t.links[ino] = others
	if len(others) == 0 {
		delete(t.links, ino)
	}
}

// entryPath returns the path of a directory entry, or "" if it is not below the root.
func (t *tree) entryPath(at control.Dentry) string {
	if at.Parent == t.root {
		return filepath.Join(t.path, string(at.Name))
	}
	up, ok := t.names[at.Parent]
	if !ok {
		return ""
	}
	dir := t.entryPath(up)
	if dir == "" {
		return ""
	}
	return filepath.Join(dir, string(at.Name))
}

// inodePath returns one path of an inode, or "".
func (t *tree) inodePath(ino ids.Ino) string {
	if ino == t.root {
		return t.path
	}
	if at, ok := t.names[ino]; ok {
		return t.entryPath(at)
	}
	return ""
}

// change applies c and returns the event to print, whose Path is empty if there is none. unknown is
// a directory that entered the tree and whose entries must be loaded, or 0.
func (t *tree) change(c *control.Change) (h watchEvent, unknown ids.Ino) {
	h = newWatchEvent(c)
	from := func() { // removes the old name
		if c.From != nil && t.known[c.From.Parent] {
			h.Path = t.entryPath(*c.From)
			t.remove(c.Ino, *c.From)
		}
	}
	to := func() (path string) {
		if c.To == nil || !t.known[c.To.Parent] {
			return ""
		}
		t.add(c.Ino, *c.To)
		return t.entryPath(*c.To)
	}
	switch c.What {
	case control.Created, control.Linked:
		h.Path = to()
		if c.Dir && t.known[c.To.Parent] {
			t.track(c.Ino) // a new directory is empty
		}
	case control.Removed:
		from()
		delete(t.known, c.Ino)
	case control.Renamed:
		if c.Replaced != 0 && t.known[c.To.Parent] {
			t.remove(c.Replaced, *c.To)
			delete(t.known, c.Replaced)
		}
		from()
		h.To = to()
		switch {
		case h.Path == "" && h.To != "": // moved in from outside
			h.What, h.Path, h.To = control.Created, h.To, ""
		case h.Path != "" && h.To == "":
			h.What = control.Removed
		}
		if c.Dir && !t.known[c.Ino] && t.known[c.To.Parent] {
			unknown = c.Ino
		}
	default:
		h.Path = t.inodePath(c.Ino)
	}
	return h, unknown
}
