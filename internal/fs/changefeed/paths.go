package changefeed

import (
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const (
	maxNames = 16      // of a file with hard links in one event
	maxDepth = 1 << 14 // ends a walk through rows that expire meanwhile, which need not form a tree
)

// A pathFinder turns a sequence of changes into the events of one watched directory. It reads the
// links as of each change, and remembers those of directories until one of them moves.
//
// A link that thinning has discarded hides the events of its file. The removal of that link is then
// thinned too, so a later mountcall.WatchThinned tells the watcher that it may have missed something.
type pathFinder struct {
	top  ids.Ino // the watched directory
	root ids.Ino // of a confined client, or 0
	dirs map[ids.Ino]dentry

	// before is the namespace just before the present change. A batch may remove a directory
	// together with its entries, and only that state has the directory's name.
	before index.Reader
}

// event returns the event for c, which has no names if it is outside. names is the namespace at c.At.
func (p *pathFinder) event(names index.Reader, c *change) mountcall.WatchEvent {
	e := mountcall.WatchEvent{Version: c.Version, At: c.At, Node: c.Node, What: c.What, IsDir: c.Dir}
	if p.dirs == nil || c.Dir && c.From != nil || c.What == mountcall.WatchThinned {
		p.dirs = map[ids.Ino]dentry{}
	}
	if p.root > ids.RootIno && !inside(p.path(names, p.root, dentry{parent: p.top})) { // CF4
		return e
	}
	for _, d := range []*dentry{c.From, c.To} {
		if d != nil {
			e.Names = append(e.Names, p.path(names, p.top, *d))
		}
	}
	if e.Names == nil {
		e.Names = p.paths(names, c.Ino)
	}
	if e.Names == nil && c.What == mountcall.WatchThinned {
		e.Names = p.paths(p.before, c.Ino)
	}
	if c.What == mountcall.WatchThinned && len(e.Names) > 0 && c.Ino != p.top {
		e.Names[0].Dirs = append(e.Names[0].Dirs, c.Ino) // it concerns the entries
	}
	e.Restrict(inside)
	return e
}

func inside(n mountcall.WatchName) bool { return len(n.Dirs) > 0 }

// paths returns up to maxNames paths of an inode below the watched directory.
func (p *pathFinder) paths(names index.Reader, ino ids.Ino) (all []mountcall.WatchName) {
	if ino == p.top {
		return []mountcall.WatchName{{Dirs: []ids.Ino{p.top}}}
	}
	namespace.Links(names, ino, func(dir ids.Ino, name string) bool {
		if n := p.path(names, p.top, dentry{dir, name}); inside(n) {
			all = append(all, n)
		}
		return len(all) < maxNames
	})
	return all
}

// path returns the path from top to an entry. Its Dirs is empty if the entry is not below top.
func (p *pathFinder) path(names index.Reader, top ids.Ino, d dentry) mountcall.WatchName {
	elements := []string{d.name}
	dirs := []ids.Ino{d.parent}
	for d.parent != top {
		d = p.entryOf(names, d.parent)
		if d.parent == 0 || len(dirs) > maxDepth {
			return mountcall.WatchName{}
		}
		elements = append(elements, d.name)
		dirs = append(dirs, d.parent)
	}
	slices.Reverse(elements)
	slices.Reverse(dirs)
	return mountcall.WatchName{Path: []byte(strings.Join(elements, "/")), Dirs: dirs}
}

// entryOf returns the entry of a directory, or the zero value if it has none. It does not use
// Inode.Parent, because thinning may discard the attributes of a directory that has kept its name.
func (p *pathFinder) entryOf(names index.Reader, dir ids.Ino) dentry {
	d, known := p.dirs[dir]
	if !known {
		d = linkOf(names, dir)
		if d.parent == 0 {
			d = linkOf(p.before, dir)
		}
		p.dirs[dir] = d
	}
	return d
}

func linkOf(names index.Reader, dir ids.Ino) (d dentry) {
	namespace.Links(names, dir, func(parent ids.Ino, name string) bool {
		d = dentry{parent, name}
		return false
	})
	return d
}
