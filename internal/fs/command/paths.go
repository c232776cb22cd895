package command

import (
	"io/fs"
	"slices"
	"strings"

	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Entry is what a path refers to at one timestamp.
type Entry struct {
	Dir  ids.Ino // 0 for the root of the mount
	Name string  // in Dir; "" if the entry is a directory that was not found by its name
	Ino  ids.Ino
	Type namespace.Type
}

// WalkLive follows names from c.Dir through the current namespace r for as long as they exist, and
// returns c.Dir and the entry of each. It follows no symbolic links, and fails with
// errs.AccessDenied at a directory that the caller cannot search.
func (c *Call) WalkLive(r index.Reader, names []string) ([]Entry, error) {
	found := []Entry{{Dir: c.History.ParentOf(r, c.Dir), Ino: c.Dir, Type: namespace.Directory}}
	for i, name := range names {
		dir := found[i].Ino
		inode, err := namespace.Stat(r, dir)
		if err != nil || !inode.IsDir() {
			break
		}
		if !c.Creds.May(namespace.PermissionOf(r, dir, &inode), namespace.MayExecute) {
			return nil, ErrDenied(strings.Join(names, "/"))
		}
		ino, typ, err := namespace.Lookup(r, dir, name)
		if err != nil {
			break
		}
		found = append(found, Entry{dir, name, ino, typ})
	}
	return found, nil
}

// NearestLiveDir returns the last directory on a request's path that exists now. It fails like WalkLive.
func (c *Call) NearestLiveDir(path string) (ids.Ino, error) {
	names, err := SplitPath(path)
	if err != nil || len(names) == 0 {
		return c.Dir, err
	}
	now, err := c.Viewer.Latest()
	if err != nil {
		return 0, err
	}
	live, err := c.WalkLive(now, names)
	if err != nil {
		return 0, err
	}
	last := live[len(live)-1]
	if last.Type != namespace.Directory {
		return last.Dir, nil
	}
	return last.Ino, nil
}

// ErrDenied returns the error for a path that the caller may not use.
func ErrDenied(path string) error { return errs.New(errs.AccessDenied, "%s: permission denied", path) }

// LookupAt returns what a request's path referred to at a retained timestamp. If nothing had that
// path, it follows the renames of the directories that are on the path now, as DIR/@t=T does. It
// fails with errs.NotFound, or with errs.AccessDenied unless the caller may reach the entry.
//
// It always follows the directory to which the first depth names lead; see mountcall.Target.Followed.
func (c *Call) LookupAt(path string, depth int, at hlc.Timestamp) (Entry, error) {
	names, err := SplitPath(path)
	if err != nil {
		return Entry{}, err
	}
	now, err := c.Viewer.Latest()
	if err != nil {
		return Entry{}, err
	}
	live, err := c.WalkLive(now, names)
	if err != nil {
		return Entry{}, err
	}
	then, err := c.Reads.NamespaceAt(c.Ctx, at)
	if err != nil {
		return Entry{}, err
	}
	// A snapshot follows its directory, whatever had that path at the time.
	snapshotOf := retain.SnapshotAt(now, at)
	if depth >= len(live) || depth > 0 && live[depth].Type != namespace.Directory {
		depth = 0 // that directory is gone
	}
	first := max(0, depth, slices.IndexFunc(live, func(e Entry) bool { return e.Ino == snapshotOf }))
	partial := snapshotOf != 0 && !c.Store.Retained(c.Ctx).Has(at)
	for i := first; i < len(live) && live[i].Type == namespace.Directory; i++ {
		e, err := c.walkHistory(then, at, live[i].Ino, names[i:])
		if partial && (state.KindOf(err) == errs.Stale || err == nil && !c.Reads.Readable(c.Ctx, e.Ino, at, retain.Metadata)) {
			return e, hint.Add(errs.New(errs.Stale, "%s is not retained at %v", path, at),
				"a snapshot retains that moment for one directory only: see dfs snapshot list --recursive")
		}
		switch state.KindOf(err) {
		case errs.NotFound:
		case errs.AccessDenied:
			return e, ErrDenied(path)
		default:
			return e, err
		}
	}
	return Entry{}, errs.New(errs.NotFound, "%s did not exist at %v", path, at)
}

// walkHistory follows names from the counterpart of a live directory in then, the namespace at a
// timestamp.
func (c *Call) walkHistory(
	then index.Reader, at hlc.Timestamp, liveDir ids.Ino, names []string,
) (Entry, error) {
	dir, err := c.Viewer.HistoricalDir(then, liveDir)
	if err != nil {
		return Entry{}, err
	}
	e := Entry{Dir: c.History.ParentOf(then, dir), Ino: dir, Type: namespace.Directory}
	for _, name := range names {
		if e.Type != namespace.Directory {
			return e, errs.NotFound
		}
		if err := c.Viewer.CheckSearch(e.Ino, at); err != nil {
			return e, err
		}
		e.Dir = e.Ino
		e.Name = name
		if e.Ino, e.Type, err = namespace.Lookup(then, e.Dir, name); err != nil {
			if thinned := c.Reads.CheckReadable(c.Ctx, e.Dir, at, retain.Metadata); thinned != nil {
				err = thinned
			}
			return e, err
		}
	}
	return e, c.Viewer.CheckSearch(e.Dir, at)
}

// MayUse reports whether the caller has a right on an entry of then, the namespace at a timestamp.
// It is false if the permissions are not retained.
func (c *Call) MayUse(then index.Reader, at hlc.Timestamp, e Entry, want namespace.Right) bool {
	return c.Creds.ReadsAll() ||
		c.Viewer.CheckUse(then, history.Use{At: at, Dir: e.Dir, Name: e.Name, Ino: e.Ino, Want: want}) == nil
}

// ListEntries returns the entries of a directory, sorted by name.
func ListEntries(r index.Reader, dir ids.Ino) (entries []Entry) {
	namespace.List(r, dir, "", func(name string, ino ids.Ino, t namespace.Type) bool {
		entries = append(entries, Entry{dir, name, ino, t})
		return true
	})
	return entries
}

// SplitPath returns the components of a path in a request: none for ".". It fails with errs.Invalid
// unless the path is clean, relative and free of "..".
func SplitPath(path string) ([]string, error) {
	if !fs.ValidPath(strings.ToValidUTF8(path, "_")) || strings.ContainsRune(path, 0) {
		return nil, errs.New(errs.Invalid, "%q is not a clean relative path", path)
	}
	if path == "." {
		return nil, nil
	}
	return strings.Split(path, "/"), nil
}
