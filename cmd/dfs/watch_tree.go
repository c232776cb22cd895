package main

import (
	"path/filepath"
	"slices"

	"dfs/internal/control"
	"dfs/internal/ids"
)

// tree is where everything is below a directory. It follows each directory whose entries it has learned, also one that was moved
// out meanwhile: it may come back.
type tree struct {
	root   ids.Ino
	path   string                      // of the root, as it is printed
	known  map[ids.Ino]bool            // directories of which all entries are here
	places map[ids.Ino]control.Place   // of what has one name, or the first of several
	others map[ids.Ino][]control.Place // further names
}

func newTree(root ids.Ino, path string) *tree {
	return &tree{root: root, path: path, known: map[ids.Ino]bool{}, places: map[ids.Ino]control.Place{}, others: map[ids.Ino][]control.Place{}}
}

// know says that the entries of a directory are being added.
func (t *tree) know(dir ids.Ino) { t.known[dir] = true }

// add notes a name.
func (t *tree) add(ino ids.Ino, at control.Place) {
	if _, more := t.places[ino]; more {
		t.others[ino] = append(t.others[ino], at)
	} else {
		t.places[ino] = at
	}
}

func same(a, b control.Place) bool { return a.Parent == b.Parent && string(a.Name) == string(b.Name) }

// remove forgets a name, and with the last one the inode.
func (t *tree) remove(ino ids.Ino, at control.Place) {
	others := t.others[ino]
	if p, ok := t.places[ino]; !ok || !same(p, at) {
		others = slices.DeleteFunc(others, func(p control.Place) bool { return same(p, at) })
	} else if len(others) > 0 {
		t.places[ino], others = others[0], others[1:]
	} else {
		delete(t.places, ino)
	}
	if t.others[ino] = others; len(others) == 0 {
		delete(t.others, ino)
	}
}

// inside returns the path of a name, or "" if that is not below the root.
func (t *tree) inside(at control.Place) string {
	if at.Parent == t.root {
		return filepath.Join(t.path, string(at.Name))
	}
	up, ok := t.places[at.Parent]
	if !ok {
		return ""
	}
	dir := t.inside(up)
	if dir == "" {
		return ""
	}
	return filepath.Join(dir, string(at.Name))
}

// of returns a path of an inode, or "".
func (t *tree) of(ino ids.Ino) string {
	if ino == t.root {
		return t.path
	}
	if at, ok := t.places[ino]; ok {
		return t.inside(at)
	}
	return ""
}

// change follows a change and returns what to print; nothing if Path is empty. unknown is a directory that is in the tree now and
// whose entries are not known.
func (t *tree) change(c *control.Change) (h happened, unknown ids.Ino) {
	h = happened{When: c.At.String(), Version: c.Version.String(), Node: c.Node, What: c.What, Dir: c.Dir}
	from := func() { // what leaves its place
		if c.From != nil && t.known[c.From.Parent] {
			h.Path = t.inside(*c.From)
			t.remove(c.Ino, *c.From)
		}
	}
	to := func() (path string) {
		if c.To == nil || !t.known[c.To.Parent] {
			return ""
		}
		t.add(c.Ino, *c.To)
		return t.inside(*c.To)
	}
	switch c.What {
	case control.Created, control.Linked:
		h.Path = to()
		if c.Dir && t.known[c.To.Parent] {
			t.know(c.Ino) // it is empty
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
		case h.Path == "" && h.To != "": // it came from outside
			h.What, h.Path, h.To = control.Created, h.To, ""
		case h.Path != "" && h.To == "":
			h.What = control.Removed
		}
		if c.Dir && !t.known[c.Ino] && t.known[c.To.Parent] {
			unknown = c.Ino
		}
	default:
		h.Path = t.of(c.Ino)
	}
	return h, unknown
}
