package changefeed

import (
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/ids"
)

// maxNames bounds the names of a file with hard links in one event.
const maxNames = 16

// A tree maps inodes to paths below a watched directory, because a file does not know its names. It
// keeps tracking directories that were moved out, since they may be moved back.
type tree struct {
	root  ids.Ino
	known map[ids.Ino]bool   // directories whose entries are all tracked
	names map[ids.Ino]link   // first name of each inode
	links map[ids.Ino][]link // additional hard links
	size  int                // the sum of link.weight
}

// A link is a dentry in less memory.
type link struct {
	parent ids.Ino
	name   string
}

func (d *dentry) link() link { return link{d.Parent, string(d.Name)} }

// weight returns how many names of ordinary length take as much memory.
func (l link) weight() int { return 1 + len(l.name)/80 }

func newTree(root ids.Ino) *tree {
	return &tree{root: root, known: map[ids.Ino]bool{}, names: map[ids.Ino]link{}, links: map[ids.Ino][]link{}}
}

// add records a name of an inode.
func (t *tree) add(ino ids.Ino, l link) {
	t.size += l.weight()
	if _, more := t.names[ino]; more {
		t.links[ino] = append(t.links[ino], l)
	} else {
		t.names[ino] = l
	}
}

// remove deletes a name, and the inode with its last name.
func (t *tree) remove(ino ids.Ino, l link) {
	others := t.links[ino]
	switch i := slices.Index(others, l); {
	case i >= 0:
		others = slices.Delete(others, i, i+1)
	case t.names[ino] != l:
		return
	case len(others) > 0:
		t.names[ino], others = others[0], others[1:]
	default:
		delete(t.names, ino)
	}
	t.size -= l.weight()
	if t.links[ino] = others; len(others) == 0 {
		delete(t.links, ino)
	}
}

// path returns the path of a link. Its Dirs is empty if the link is not below the root.
func (t *tree) path(l link) mountcall.WatchName {
	names, dirs := []string{l.name}, []ids.Ino{l.parent}
	for l.parent != t.root {
		up, ok := t.names[l.parent]
		if !ok || len(dirs) > len(t.names) { // thinned history need not form a tree
			return mountcall.WatchName{}
		}
		l, names, dirs = up, append(names, up.name), append(dirs, up.parent)
	}
	slices.Reverse(names)
	slices.Reverse(dirs)
	return mountcall.WatchName{Path: []byte(strings.Join(names, "/")), Dirs: dirs}
}

func inside(n mountcall.WatchName) bool { return len(n.Dirs) > 0 }

// paths returns up to maxNames paths of an inode.
func (t *tree) paths(ino ids.Ino) (all []mountcall.WatchName) {
	if ino == t.root {
		return []mountcall.WatchName{{Dirs: []ids.Ino{t.root}}}
	}
	first, ok := t.names[ino]
	if !ok {
		return nil
	}
	for _, l := range append([]link{first}, t.links[ino]...) {
		if n := t.path(l); inside(n) && len(all) < maxNames {
			all = append(all, n)
		}
	}
	return all
}

// apply updates the tree and returns the event for c, which has no names if it is outside. unknown
// is a directory that has entered the tree and whose entries must be loaded, or 0.
func (t *tree) apply(c *change) (e mountcall.WatchEvent, unknown ids.Ino) {
	e = mountcall.WatchEvent{Version: c.Version, At: c.At, Node: c.Node, What: c.What, IsDir: c.Dir}
	from := func() mountcall.WatchName {
		if !t.known[c.From.Parent] {
			return mountcall.WatchName{}
		}
		t.remove(c.Ino, c.From.link())
		return t.path(c.From.link())
	}
	to := func() mountcall.WatchName {
		if !t.known[c.To.Parent] {
			return mountcall.WatchName{}
		}
		t.add(c.Ino, c.To.link())
		return t.path(c.To.link())
	}
	switch c.What {
	case mountcall.WatchCreate, mountcall.WatchLink:
		e.Names = append(e.Names, to())
		if c.Dir && t.known[c.To.Parent] {
			t.known[c.Ino] = true // a new directory is empty
		}
	case mountcall.WatchRemove:
		e.Names = append(e.Names, from())
		delete(t.known, c.Ino)
	case mountcall.WatchRename:
		if c.Replaced != 0 && t.known[c.To.Parent] {
			t.remove(c.Replaced, c.To.link())
			delete(t.known, c.Replaced)
		}
		e.Names = append(e.Names, from(), to())
		if c.Dir && !t.known[c.Ino] && t.known[c.To.Parent] {
			unknown = c.Ino
		}
	case mountcall.WatchThinned:
		if e.Names = t.paths(c.Ino); len(e.Names) > 0 && c.Ino != t.root {
			e.Names[0].Dirs = append(e.Names[0].Dirs, c.Ino) // it concerns the entries
		}
	default:
		e.Names = t.paths(c.Ino)
	}
	e.Restrict(inside)
	return e, unknown
}
