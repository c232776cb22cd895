package history

import (
	"slices"
	"strings"

	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// maxSymlinks is the kernel's limit on the links in one path; see path_resolution(7).
const maxSymlinks = 40

// LinkTarget returns the text that the kernel gets for the historical symbolic link n (HI3).
//
// The kernel resolves the text from the place where it found the link. A relative link that is the
// top of its tree, or climbs above the top, would arrive in a live directory, so it is rewritten to
// enter history again at the same timestamp. The rewritten link climbs through real ".." entries
// and so cannot leave a bind mount or chroot.
func (v *Viewer) LinkTarget(n Node, then index.Reader, target string) (string, error) {
	t := n.Tree.Value()
	isTop := n.Ino == t.Top
	words := strings.Split(target, "/")
	if strings.HasPrefix(target, "/") || !isTop && !slices.Contains(words, "..") {
		return target, nil
	}
	// Backup tools need the stored text. LINK@t=T withholds it, because realpath(3) would resolve
	// it in the live directory.
	route := strings.Split(t.Route, "/")
	name := n.Name
	if isTop {
		name = route[len(route)-1]
	}
	if (!isTop || len(route) > 1) && v.history.kernel.ReadsLink(v.ctx.Thread, name) {
		return target, nil
	}
	path, err := namespace.Path(then, v.history.root, n.Parent)
	if err != nil {
		return "", err
	}
	top := slices.IndexFunc(path, func(s namespace.PathStep) bool { return s.Ino == t.Top })
	toLiveDir := len(route) - 1 // how many ".." lead from the link to the live directory
	if !isTop {
		toLiveDir += len(path) - top
	}
	w := linkWalk{r: then, path: path, rest: words, shortest: len(path)}
	switch err := w.run(func(dir ids.Ino) error { return v.CheckSearch(dir, n.At) }); {
	case !isTop && w.shortest > top && state.KindOf(err) != errs.AccessDenied:
		return target, nil
	case err != nil:
		return "", err
	case w.absolute:
		return strings.Join(w.rest, "/"), nil
	}
	text, err := v.reenter(n, &w)
	return strings.Repeat("../", toLiveDir) + text, err
}

// reenter returns a path from the live directory above n's tree to the destination of w. It enters
// history at the nearest live ancestor that contained the destination.
func (v *Viewer) reenter(n Node, w *linkWalk) (string, error) {
	t := n.Tree.Value()
	if !state.RulesAt(v.ctx, v.history.store, n.At).Preserves(n.At) {
		return "", retain.ErrNotRetained(n.At)
	}
	live, err := v.livePath(t.LiveDir)
	if err != nil {
		return "", err
	}
	var words []string
	for ; len(live) > 0; live = live[:len(live)-1] {
		dir, _ := historicalDir(w.r, live)
		if i := slices.IndexFunc(w.path, func(s namespace.PathStep) bool { return s.Ino == dir }); i >= 0 {
			words = append(words, v.nameOfMoment(n, live[len(live)-1].Ino))
			for _, s := range w.path[i+1:] {
				if s.Name == "" {
					return "", retain.ErrNotRetained(n.At)
				}
				words = append(words, s.Name)
			}
			return strings.Join(append(words, w.rest...), "/"), nil
		}
		words = append(words, "..")
	}
	return "", retain.ErrNotRetained(n.At)
}

// nameOfMoment returns a name that leads from a live directory to exactly the timestamp of n.
func (v *Viewer) nameOfMoment(n Node, dir ids.Ino) string {
	if name := v.history.snapshotOf(v.ctx, n).Name; name != "" {
		if s, _ := v.history.findSnapshot(v.ctx, dir, "", name); s.At == n.At {
			return timePrefix + name
		}
	}
	return timePrefix + unixSpec(n.At)
}

// linkWalk resolves a link's text in one state of the namespace, up to its last "..".
type linkWalk struct {
	r        index.Reader
	path     []namespace.PathStep // from the root to the directory reached
	rest     []string             // components not yet resolved
	shortest int                  // the least length of path so far
	absolute bool                 // an absolute link ended the walk, and rest is an absolute path
}

// run calls search before it looks up a name in a directory.
func (w *linkWalk) run(search func(dir ids.Ino) error) error {
	for links := 0; !w.absolute && slices.Contains(w.rest, ".."); {
		name := w.rest[0]
		dir := w.path[len(w.path)-1].Ino
		w.rest = w.rest[1:]
		if name == "" || name == "." {
			continue
		}
		if name == ".." {
			w.path = w.path[:len(w.path)-1]
			w.shortest = min(w.shortest, len(w.path))
			if w.shortest == 0 {
				return errs.New(errs.NotFound, "the link leaves the filesystem")
			}
			continue
		}
		if err := search(dir); err != nil {
			return err
		}
		ino, t, err := namespace.Lookup(w.r, dir, name)
		switch {
		case err != nil:
			return err
		case t == namespace.Directory:
			w.path = append(w.path, namespace.PathStep{Ino: ino, Name: name})
		case t != namespace.Symlink:
			return errs.NotDirectory
		default:
			link, err := namespace.Stat(w.r, ino)
			links++
			if err != nil || links > maxSymlinks {
				return errs.NotFound
			}
			w.absolute = strings.HasPrefix(link.Target, "/")
			w.rest = append(strings.Split(link.Target, "/"), w.rest...)
		}
	}
	return nil
}
