package restore

import (
	"cmp"
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// A trace is what history knows of a path that was removed, or of a live directory.
type trace struct {
	command.Entry
	at       hlc.Timestamp     // the last retained moment at which the path existed
	removal  *removal          // nil if the path exists or was renamed
	exists   bool              // the path is in use, by this inode or another
	dirs     []history.Binding // the directories at this path whose entries count, newest first
	children []*trace
}

// A search finds the removals at and below one path.
type search struct {
	c            *command.Call
	now          index.Reader
	present      hlc.Timestamp
	retained     retention.Retained
	since, until hlc.Timestamp // see mountcall.RestoreRequest

	removals []*removal // of the paths that are missing
	reused   []*removal // of the paths that are in use again
}

// findDeleted returns the source of an undelete, and describes the deletion if there was one.
func findDeleted(c *command.Call, req mountcall.RestoreRequest) (*source, *mountcall.Deletion, error) {
	present, err := c.History.Present(c.Ctx)
	if err != nil {
		return nil, nil, err
	}
	dir, err := c.NearestLiveDir(req.Path)
	if err != nil {
		return nil, nil, err
	}
	s := &search{
		c: c, now: c.Store.Applied(c.Ctx, ids.Namespace), present: present, retained: c.Viewer.Focus(dir),
		since: req.Since, until: cmp.Or(req.Until, hlc.Latest),
	}
	bounded := req.Since != 0 || req.Until != 0
	top, err := s.traceTop(req.Path)
	switch {
	case err != nil:
		return nil, nil, err
	case top.exists && top.Type != namespace.Directory && req.To == "":
		return nil, nil, hint.Add(errs.New(errs.Exists, "%q already exists", req.Path),
			"to replace it by an earlier version, give the time with --at; dfs log lists the versions")
	case top.removal == nil && !top.exists && bounded:
		return nil, nil, hint.Add(errs.New(errs.NotFound, "%q was renamed, not deleted", req.Path),
			"give its present path, which dfs log of a directory above it shows")
	case top.removal == nil && (!top.exists || top.Type != namespace.Directory):
		return &source{Entry: top.Entry, at: top.at}, nil, nil // it was renamed, or is to be copied
	}
	if err := s.descend(top, 0); err != nil {
		return nil, nil, err
	}
	s.choose(top)
	chosen := top.chosen()
	if chosen == nil && bounded {
		return nil, nil, hint.Add(errs.New(errs.NotFound, "nothing at or below %q was deleted in that interval "+
			"and is still missing", req.Path), "see dfs log --deleted")
	} else if chosen == nil {
		return nil, nil, hint.Add(errs.New(errs.Exists, "%q exists, and no deletion below it is retained", req.Path),
			"name a path that dfs log --deleted lists, or go back to an earlier version with --at")
	}
	return chosen, s.describe(), c.Ctx.ReadErr()
}

// traceTop returns the trace of the path that a request names.
func (s *search) traceTop(path string) (*trace, error) {
	names, err := command.SplitPath(path)
	if err != nil {
		return nil, err
	}
	live, err := s.c.WalkLive(s.now, names)
	if err != nil {
		return nil, err
	}
	depth := len(live) - 1
	if depth == len(names) {
		top := &trace{Entry: live[depth], at: s.present, exists: true}
		if top.Type == namespace.Directory {
			top.dirs, err = s.c.Viewer.Occupants(s.retained, top.Ino)
			top.dirs = directories(top.dirs)
		}
		return top, err
	}
	if live[depth].Type != namespace.Directory {
		depth--
	}
	found, err := s.c.Viewer.Occupants(s.retained, live[depth].Ino)
	if err != nil {
		return nil, err
	}
	for _, name := range names[depth:] {
		found = s.c.History.BindingsIn(s.c.Ctx, s.retained, found, name)
	}
	missing := hint.Add(errs.New(errs.NotFound, "no deleted %q is retained", path),
		"dfs log --deleted DIR lists what can be restored")
	if len(found) == 0 {
		return nil, missing
	}
	top := s.traceEnd(names[len(names)-1], found)
	err = s.c.Viewer.CheckSearch(top.Dir, top.at)
	if state.KindOf(err) == errs.AccessDenied {
		return nil, missing // the names in that directory were private
	}
	return top, err
}

// traceEnd returns the trace of a name that has had some bindings, newest first, and has lost the last.
func (s *search) traceEnd(name string, bindings []history.Binding) *trace {
	if i := slices.IndexFunc(bindings, func(b history.Binding) bool { return b.Since <= s.until }); i > 0 {
		bindings = bindings[i:] // without the files that came later
	}
	last := bindings[0]
	t := &trace{
		Entry: command.Entry{Dir: last.Dir, Name: name, Ino: last.Ino, Type: last.Type},
		at:    min(last.Until-1, s.present),
	}
	end := s.retained.First(t.at + 1)
	before := s.inodeAt(t.Ino, t.at)
	after := s.inodeAt(t.Ino, end)
	if after.Nlink > 0 && (after.IsDir() || after.Nlink >= before.Nlink) {
		return t // it has another name
	}
	first := 0 // a program that saves by renaming keeps the name in existence
	for first+1 < len(bindings) && bindings[first+1].Until == bindings[first].Since {
		first++
	}
	// Several processes may have added names in one batch, and the directory records only the last of them.
	created := bindings[first].Since
	t.removal = &removal{
		created: created, creator: cmp.Or(s.authorAt(bindings[first].Ino, created), s.authorAt(last.Dir, created)),
		time: end, remover: s.authorAt(last.Dir, end),
		isDir:     t.Type == namespace.Directory,
		recurring: first+1 < len(bindings) && bindings[first+1].Dir == last.Dir || strings.HasSuffix(name, ".lock"),
	}
	if t.removal.isDir {
		t.dirs = directories(bindings)
	}
	return t
}

func directories(bindings []history.Binding) []history.Binding {
	return slices.DeleteFunc(slices.Clone(bindings), func(b history.Binding) bool { return b.Type != namespace.Directory })
}

// inodeAt returns an inode at a retained moment, or the zero value if it did not exist.
func (s *search) inodeAt(ino ids.Ino, at hlc.Timestamp) namespace.Inode {
	inode, _ := namespace.Stat(s.c.Store.Before(s.c.Ctx, ids.Namespace, at+1), ino)
	return inode
}

// authorAt returns who changed an inode at a timestamp, if that is still known.
func (s *search) authorAt(ino ids.Ino, at hlc.Timestamp) ids.Author {
	if s.retained.Has(at) {
		if inode := s.inodeAt(ino, at); inode.Ctime == int64(at) {
			return inode.Author
		}
	}
	return ids.Author{}
}

// descend collects the removals at and below a path.
func (s *search) descend(t *trace, depth int) error {
	if t.removal != nil && t.exists {
		s.reused = append(s.reused, t.removal)
		return nil
	} else if t.removal != nil {
		s.removals = append(s.removals, t.removal)
	}
	if len(t.dirs) == 0 || depth > history.MaxDepth {
		return nil
	}
	var names []string
	for name := range s.c.History.AllNames(s.c.Ctx, t.dirs, "") {
		if !command.IsStaging(name) {
			names = append(names, name)
		}
		if err := s.c.CheckItems(len(s.removals) + len(names)); err != nil {
			return err
		}
	}
	children := make([]*trace, len(names))
	err := state.InParallel(s.c.Store.Scheduler(), len(names), func(i int) (err error) {
		children[i], err = s.traceName(t, names[i])
		return err
	})
	for _, child := range children {
		if child == nil || err != nil {
			continue
		}
		t.children = append(t.children, child)
		if child.removal != nil {
			child.removal.parent = t.removal
			child.removal.former = t.removal != nil && (t.removal.former || child.Dir != t.Ino)
		}
		err = s.descend(child, depth+1)
	}
	return err
}

// traceName returns the trace of a name in a directory, or nil if nothing was removed there that the caller
// may know of.
func (s *search) traceName(dir *trace, name string) (t *trace, _ error) {
	bindings := s.c.History.EntriesIn(s.c.Ctx, s.retained, dir.dirs, name)
	switch {
	case len(bindings) == 0:
		return nil, nil
	case bindings[0].Until != hlc.Latest:
		t = s.traceEnd(name, bindings)
	case bindings[0].Type == namespace.Directory && bindings[0].Since <= s.present:
		live := command.Entry{Dir: dir.Ino, Name: name, Ino: bindings[0].Ino, Type: namespace.Directory}
		t = &trace{Entry: live, at: s.present, exists: true, dirs: directories(bindings)}
		t.dirs[0].Since = 0 // it may have lost entries under another name
	case len(bindings) > 1 && bindings[1].Until < bindings[0].Since:
		t = s.traceEnd(name, bindings[1:])
		t.exists = true
	}
	if t == nil || t.removal == nil && len(t.dirs) == 0 || s.isSpentJournal(t) {
		return nil, nil
	}
	// The plan refuses a removed directory that is closed to the caller, so that it does not come back empty.
	if dir.exists || t.Dir != dir.Ino {
		if err := s.c.Viewer.CheckList(t.Dir, t.at); state.KindOf(err) == errs.AccessDenied {
			return nil, nil
		}
	}
	return t, s.c.Ctx.Err()
}

// isSpentJournal reports whether a removed file is a journal that SQLite has finished with. Applied again, it
// would undo transactions or corrupt the database. Any process that uses the database may have removed it.
//
// This only spares the user a refusal. The spent log of any other database stays away because its own program has removed
// it, or else checkCompanions finds that the database has changed since.
func (s *search) isSpentJournal(t *trace) bool {
	db, ok := strings.CutSuffix(t.Name, "-journal")
	if !ok {
		db, ok = strings.CutSuffix(t.Name, "-wal")
	}
	if !ok || t.Type != namespace.Regular {
		return false
	}
	_, typ, err := namespace.Lookup(s.now, t.Dir, db)
	return t.removal.own() && strings.HasSuffix(t.Name, "-journal") || err == nil && typ == namespace.Regular
}

// choose marks the removals that the undelete takes back.
func (s *search) choose(top *trace) {
	slices.SortStableFunc(s.removals, func(a, b *removal) int { return cmp.Compare(b.time, a.time) })
	eligible := slices.DeleteFunc(slices.Clone(s.removals), func(r *removal) bool {
		return r.time > s.until || r.former && s.since == 0
	})
	last := slices.Index(eligible, top.removal)
	if last < 0 {
		last = lastDeletion(eligible)
	}
	if s.since != 0 {
		chooseSince(eligible, s.since)
	} else if last >= 0 {
		chooseDeletion(eligible, last)
	}
	if top.removal != nil && s.since <= top.removal.time && top.removal.time <= s.until {
		top.removal.chosen = true
	}
}

// chosen returns the chosen paths at and below t, with the directories that lead to them, or nil.
func (t *trace) chosen() *source {
	src := &source{Entry: t.Entry, at: t.at, dated: t.at, selective: true}
	for _, child := range t.children {
		if below := child.chosen(); below != nil {
			src.children = append(src.children, below)
			if t.removal != nil && child.Dir == t.Ino {
				src.dated = min(src.dated, child.at)
			}
		}
	}
	if len(src.children) == 0 && (t.removal == nil || !t.removal.chosen) {
		return nil
	}
	if t.removal != nil {
		t.removal.chosen = true
	}
	return src
}

// describe sums up the chosen removals, of which there is at least one, and the others.
func (s *search) describe() *mountcall.Deletion {
	d := &mountcall.Deletion{}
	by := map[ids.Author]int{}
	var main ids.Author
	for _, r := range s.removals {
		if r.chosen && r.time <= s.until { // a later one is of a directory that only leads to the others
			d.First = r.time
			d.Last = max(d.Last, r.time)
			by[r.remover]++
			if by[r.remover] > by[main] {
				main = r.remover
			}
		}
	}
	d.Author = mountcall.AuthorOf(main)
	for _, r := range s.removals {
		switch {
		case r.chosen || r.temporary() || r.time > s.until:
		case r.time < d.First && !r.own():
			d.Earlier++
			d.EarlierSince = r.time
		default:
			d.Others++
		}
	}
	for _, r := range s.reused {
		if (d.First <= r.time && r.time <= d.Last || r.remover == main && !r.own()) && !r.scratch() {
			d.Reused++
		}
	}
	return d
}
