package history

import (
	"iter"
	"slices"
	"strings"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A file handle has no room for a Node, or even for a timestamp beside an inode number. But an inode is in few
// snapshots, and few paths lead to it in each. So a handle has the inode number and a hash of the rest, and
// Recall tries the possibilities.

// momentMask selects the bits of a fingerprint that depend only on the timestamp. They let Recall skip most
// snapshots without reading them.
const momentMask = 1<<8 - 1

// Fingerprint returns a hash of @snapshots or of a node in a snapshot. ok is false for all others, which Recall
// cannot find. The hash is the same on every node and across restarts. It covers the snapshot's timestamp
// but not its name, which can change and be reused.
func (n Node) Fingerprint() (hash uint64, ok bool) {
	if n.Kind != Historical {
		return mix(uint64(n.Ino)), n.Kind == SnapshotsDir
	}
	t := n.Tree.Value()
	for _, number := range [...]uint64{uint64(n.At), uint64(n.Ino), uint64(n.Parent), uint64(t.LiveDir), uint64(t.Top)} {
		hash = mix(hash ^ number)
	}
	for _, text := range [...]string{t.Route, "/", n.Name} {
		for i := range len(text) {
			hash = mix(hash ^ uint64(text[i]))
		}
	}
	return hash&^momentMask | mix(uint64(n.At))&momentMask, t.SnapshotOf != 0
}

// Recall returns a node of an inode that matches, among those whose Fingerprint ends in the byte last. It fails
// with errs.Stale if there is none. The caller must Authorize the result.
func (v *Viewer) Recall(ino ids.Ino, last byte, matches func(Node) bool) (Node, error) {
	h := v.history
	now, err := v.Latest()
	if err != nil {
		return Node{}, err
	}
	if n := (Node{Kind: SnapshotsDir, Ino: ino}); matches(n) {
		inode, _ := namespace.Stat(now, ino)
		if _, err := v.livePath(ino); err == nil && inode.IsDir() {
			return n, nil
		}
	}
	for _, s := range retain.AllSnapshots(now) {
		if byte(mix(uint64(s.At))) != last {
			continue
		}
		then, err := h.reads.NamespaceAt(v.ctx, s.At)
		if err != nil {
			return Node{}, err
		}
		for path := range h.pathsOf(then, ino) {
			all := nodesAt(now, s, path)
			if i := slices.IndexFunc(all, matches); i >= 0 {
				return all[i], nil
			}
		}
	}
	return Node{}, errs.New(errs.Stale, "no snapshot has the inode %d of a file handle", ino)
}

// pathsOf yields the paths from the root of the mount to an inode, including both.
func (h *History) pathsOf(r index.Reader, ino ids.Ino) iter.Seq[[]namespace.PathStep] {
	return func(yield func([]namespace.PathStep) bool) {
		if ino == h.root {
			yield([]namespace.PathStep{{Ino: ino}})
			return
		}
		namespace.Links(r, ino, func(dir ids.Ino, name string) bool {
			path, err := namespace.Path(r, h.root, dir)
			return err != nil || yield(append(path, namespace.PathStep{Ino: ino, Name: name}))
		})
	}
}

// nodesAt returns the nodes for the end of a path in a snapshot: one for each way to enter the snapshot along it.
func nodesAt(now index.Reader, s retain.SnapshotInfo, path []namespace.PathStep) (all []Node) {
	var parent ids.Ino
	var above []ids.Ino // the live directories whose counterpart may be parent (HI4)
	for _, step := range path {
		for i := range all {
			all[i] = all[i].Child(step.Name, step.Ino)
		}
		enter := func(live ids.Ino, base, prefix string) {
			t := Tree{LiveDir: live, Route: base + prefix, Top: step.Ino, SnapshotOf: s.Dir}
			all = append(all, t.node(s.At, parent, base))
		}
		if step.Ino == s.Dir || parent == 0 {
			enter(step.Ino, "", snapshotsRoute)
		}
		here := []ids.Ino{step.Ino}
		for _, live := range above {
			enter(live, step.Name, timePrefix)
			if dir := subdirOr(now, live, step.Name); dir != live && dir != step.Ino {
				here = append(here, dir)
			}
		}
		for _, live := range here {
			enter(live, "", timePrefix)
		}
		parent = step.Ino
		above = here
	}
	return all
}

// Above returns the directory in which a node with a Fingerprint is found, and its name there.
func (h *History) Above(ctx index.Scope, n Node) (_ Node, name string, _ error) {
	if n.Kind == SnapshotsDir {
		return Node{Ino: n.Ino}, snapshotsName, nil
	}
	t := n.Tree.Value()
	if n.IsSnapshotDir() {
		return Node{Kind: SnapshotsDir, Ino: t.LiveDir}, h.snapshotOf(ctx, n).Name, nil
	} else if n.Ino == t.Top {
		return Node{Ino: t.LiveDir}, t.Route + h.snapshotOf(ctx, n).Name, nil
	}
	then, err := h.reads.NamespaceAt(ctx, n.At)
	if err != nil {
		return Node{}, "", err
	}
	dir := n
	dir.Ino = n.Parent
	dir.Parent = h.ParentOf(then, n.Parent)
	dir.Name = ""
	if dir.Ino != t.Top {
		dir.Name = namespace.DirName(then, dir.Parent, dir.Ino)
	} else if !t.inSnapshots() {
		dir.Name = strings.TrimSuffix(t.Route, timePrefix)
	}
	return dir, n.Name, nil
}
