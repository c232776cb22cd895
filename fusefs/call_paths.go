package fusefs

import (
	"strings"

	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// pathEntry is what a path refers to at one timestamp.
type pathEntry struct {
	dir  ids.Ino // 0 for the root of the mount
	name string  // in dir; "" if the entry is a directory that was not found by its name
	ino  ids.Ino
	typ  namespace.Type
}

// walkLive follows names from c.dir through the current namespace r for as long as they exist, and
// returns c.dir and the entry of each. It follows no symbolic links, and fails with
// errs.AccessDenied at a directory that the caller cannot search.
func (f *filesystem) walkLive(c *call, r index.Reader, names []string) ([]pathEntry, error) {
	found := []pathEntry{{dir: f.history.parentOf(r, c.dir), ino: c.dir, typ: namespace.Directory}}
	for i, name := range names {
		dir := found[i].ino
		inode, err := namespace.Stat(r, dir)
		if err != nil || !inode.IsDir() {
			break
		}
		if !c.creds.May(namespace.PermissionOf(r, dir, &inode), namespace.MayExecute) {
			return nil, errDenied(strings.Join(names, "/"))
		}
		ino, typ, err := namespace.Lookup(r, dir, name)
		if err != nil {
			break
		}
		found = append(found, pathEntry{dir, name, ino, typ})
	}
	return found, nil
}

func errDenied(path string) error { return errs.New(errs.AccessDenied, "%s: permission denied", path) }

// lookupAt returns what a request's path referred to at a retained timestamp. If nothing had that
// path, it follows the renames of the directories that are on the path now, as DIR/@t=T does. It
// fails with errs.NotFound, or with errs.AccessDenied unless the caller may reach the entry (U20).
func (f *filesystem) lookupAt(c *call, path string, at hlc.Timestamp) (pathEntry, error) {
	names, err := splitPath(path)
	if err != nil {
		return pathEntry{}, err
	}
	now, err := c.auth.latest()
	if err != nil {
		return pathEntry{}, err
	}
	live, err := f.walkLive(c, now, names)
	if err != nil {
		return pathEntry{}, err
	}
	then, err := f.reads.NamespaceAt(c.ctx, at)
	if err != nil {
		return pathEntry{}, err
	}
	for i, start := range live {
		if start.typ != namespace.Directory {
			break
		}
		switch e, err := f.walkHistory(c, then, at, start.ino, names[i:]); vfs.KindOf(err) {
		case errs.NotFound:
		case errs.AccessDenied:
			return e, errDenied(path)
		default:
			return e, err
		}
	}
	return pathEntry{}, errs.New(errs.NotFound, "%s did not exist at %v", path, at)
}

// walkHistory follows names from the counterpart of a live directory in then, the namespace at a
// timestamp.
func (f *filesystem) walkHistory(
	c *call, then index.Reader, at hlc.Timestamp, liveDir ids.Ino, names []string,
) (pathEntry, error) {
	dir, err := c.auth.historicalDir(then, liveDir)
	if err != nil {
		return pathEntry{}, err
	}
	e := pathEntry{dir: f.history.parentOf(then, dir), ino: dir, typ: namespace.Directory}
	for _, name := range names {
		if e.typ != namespace.Directory {
			return e, errs.NotFound
		}
		if err := c.auth.search(e.ino, at); err != nil {
			return e, err
		}
		e.dir, e.name = e.ino, name
		if e.ino, e.typ, err = namespace.Lookup(then, e.dir, name); err != nil {
			if thinned := f.reads.CheckThinned(e.dir, at, namespace.Intact); thinned != nil {
				err = thinned
			}
			return e, err
		}
	}
	return e, c.auth.search(e.dir, at)
}
