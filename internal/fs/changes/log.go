package changes

import (
	"cmp"
	"path"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// logQuery is the search for the changes at and below one path.
type logQuery struct {
	changeFinder
	bindings []namedFile // of the path, newest first; never empty
}

// isTree reports whether the path is a directory, or was last.
func (q *logQuery) isTree() bool { return q.bindings[0].Type == namespace.Directory }

// newLogQuery resolves a path for the changes in (after, until]. An until of 0 is the present.
func newLogQuery(c *command.Call, path string, after, until hlc.Timestamp) (*logQuery, error) {
	names, err := command.SplitPath(path)
	if err = cmp.Or(err, c.Admit()); err != nil {
		return nil, err
	}
	now, err := c.History.Present(c.Ctx)
	if err != nil {
		return nil, err
	}
	dir, err := c.NearestLiveDir(path)
	if err != nil {
		return nil, err
	}
	q := &logQuery{changeFinder: changeFinder{
		c: c, paths: newPathFinder(c, path), retained: c.Viewer.Focus(dir), after: max(after, 0),
	}}
	q.until, _ = q.retained.Resolve(min(cmp.Or(until, now), now))
	if q.until < c.History.Earliest(c.Ctx, q.retained) {
		q.after = now
		q.until = now
	}
	if err := q.resolve(names); err != nil {
		return nil, err
	}
	if len(q.bindings) == 0 {
		return nil, hint.Add(errs.New(errs.NotFound, "%s has no retained history", path),
			"dfs log --deleted DIR lists what was removed below a directory")
	}
	return q, nil
}

// resolve sets q.bindings. Names that no longer exist are looked up in the history of the deepest
// directory that does.
func (q *logQuery) resolve(names []string) error {
	now, err := q.c.Viewer.Latest()
	if err != nil {
		return err
	}
	live, err := q.c.WalkLive(now, names)
	if err != nil {
		return err
	}
	if live[len(live)-1].Type != namespace.Directory {
		live = live[:len(live)-1]
	}
	dir := live[len(live)-1]
	found, err := q.c.Viewer.Occupants(q.retained, dir.Ino)
	if err != nil {
		return err
	}
	if len(live) > len(names) {
		if inode, _ := namespace.Stat(now, dir.Ino); !q.c.Creds.May(namespace.PermissionOf(now, dir.Ino, &inode),
			namespace.MayRead) {
			return command.ErrDenied(cmp.Or(strings.Join(names, "/"), "."))
		}
	}
	name := dir.Name
	for _, name = range names[len(live)-1:] {
		found = q.c.Viewer.Reachable(q.c.History.BindingsIn(q.c.Ctx, q.retained, found, name))
	}
	for _, t := range found {
		if t.Ino == dir.Ino && t.Dir == 0 { // the live directory is found by its inode, whatever its name was
			q.bindings = append(q.bindings, namedFile{Binding: t})
		} else if name != "" {
			q.bindings = append(q.bindings, namedFile{t, name})
		}
	}
	return q.c.Ctx.Err()
}

// find sets q.changes, newest first, and q.gaps.
func (q *logQuery) find(follow bool) error {
	q.changes = nil
	q.gaps = nil
	q.changed = newInodeFilter(q.c, q.after, q.until)
	gaps := retain.RulesOf(q.c.Store.Applied(q.c.Ctx, ids.Namespace)).Gaps()
	q.addGaps(gaps, max(q.after, q.c.History.Earliest(q.c.Ctx, q.retained)), q.until)
	var files []namedFile
	for _, n := range q.bindings {
		if follow && !q.isTree() && n.Type != namespace.Directory {
			files = append(files, n)
			continue
		}
		err := q.addBinding(n, n.Ino != q.c.Dir, n.Until != hlc.Latest)
		if err == nil && n.Type == namespace.Directory {
			err = q.below(n.Binding, 0)
		}
		if err != nil {
			return err
		}
		if follow {
			q.addMoves(n, cmp.Or(n.Dir, n.Ino))
		}
	}
	q.pairRenames()
	if err := cmp.Or(q.followAll(files), q.paths.err()); err != nil {
		return err
	}
	slices.SortFunc(q.changes, func(a, b logChange) int {
		return cmp.Or(cmp.Compare(b.time, a.time), cmp.Compare(b.new.at, a.new.at),
			// A batch removes a directory after its entries, which are usually younger.
			cmp.Compare(a.removedDir(), b.removedDir()),
			strings.Compare(a.old.Name, b.old.Name), cmp.Compare(b.new.Ino, a.new.Ino), // a batch creates in that order
			strings.Compare(a.new.Name, b.new.Name),
			cmp.Compare(b.new.Dir, a.new.Dir), cmp.Compare(b.old.Dir, a.old.Dir), // hard links may have the same name
			cmp.Compare(b.old.Ino, a.old.Ino),
			cmp.Compare(b.author.Node, a.author.Node))
	})
	// The rename of a directory is also a change of its own inode.
	q.changes = slices.CompactFunc(q.changes, func(a, b logChange) bool { return a.old == b.old && a.new == b.new })
	return nil
}

// Log serves mountcall.Log.
func Log(c *command.Call, req mountcall.LogRequest) (reply mountcall.LogReply, err error) {
	q, err := newLogQuery(c, req.Path, req.Since-1, req.Until)
	if err != nil {
		return reply, err
	}
	// The changes after the last moment before a gap can be listed, although the first of them is in the gap.
	if err := c.History.CheckNotMissed(c.Ctx, req.Since); err != nil &&
		c.History.CheckNotMissed(c.Ctx, req.Since-1) != nil {
		return reply, err
	}
	if req.Deleted && !q.isTree() && q.bindings[0].Until == hlc.Latest {
		return reply, hint.Add(errs.New(errs.NotDirectory, "%s is not a directory", req.Path),
			"name the directory below which files were removed")
	}
	q.namesOnly = req.Deleted
	if req.Writes {
		q.maxWrites = command.MaxItems
	}
	collect := func(e mountcall.Event) (err error) {
		if len(reply.Events) == command.ReplyItems {
			err = c.Send(reply)
			reply.Events = nil
		}
		reply.Events = append(reply.Events, e)
		return err
	}
	// A few of the newest changes in a tree are far cheaper to find in a short interval.
	since := q.after
	earliest := c.History.Earliest(c.Ctx, q.retained)
	for span := firstSpan; q.isTree() && req.Limit > 0 && req.Limit <= command.ReplyItems; span *= spanGrowth {
		q.after = q.until - span
		if q.after <= max(since, earliest) {
			break
		}
		if err := q.events(req.Limit, collect); err != nil || len(reply.Events) == req.Limit {
			reply.Gaps = q.gaps
			return reply, err
		}
		reply.Events = nil
	}
	q.after = since
	err = q.events(req.Limit, collect)
	reply.Gaps = q.gaps
	return reply, err
}

// The intervals that Log tries.
const firstSpan, spanGrowth = hlc.Timestamp(4 * time.Second), 8

// events calls fn for the newest limit events, or for all if limit is 0. With namesOnly, those are
// the last removals of the paths that do not exist now. It leaves in q.gaps those that may hide one.
func (q *logQuery) events(limit int, fn func(mountcall.Event) error) error {
	if err := q.find(!q.namesOnly); err != nil {
		return err
	}
	if q.namesOnly {
		q.changes = slices.DeleteFunc(q.changes, func(l logChange) bool { return l.new.at != 0 })
	}
	count := 0
	listed := map[string]bool{}
	staged := stagedPaths{}
	for first := 0; first < len(q.changes); first += state.MaxParallelReads {
		batch := make([]*mountcall.Event, min(state.MaxParallelReads, len(q.changes)-first))
		err := state.InParallel(nil, len(batch), func(i int) (err error) {
			batch[i], err = q.describe(first + i)
			if e := batch[i]; e != nil && q.namesOnly && q.existsNow(q.changes[first+i].old.Entry, e.Old.Path) {
				batch[i] = nil
			}
			return cmp.Or(err, q.paths.err())
		})
		if err != nil {
			return err
		}
		for i, e := range batch {
			if e == nil || q.namesOnly && (listed[e.Old.Path] || isStaged(e.Old)) || !staged.fold(e) {
				continue
			}
			if replaced := q.changes[first+i].replaced; e.Action == mountcall.Added && replaced.at != 0 {
				if _, e.Old, err = q.state(replaced); err != nil {
					return err
				}
				e.Action = mountcall.Modified
			}
			if q.namesOnly {
				listed[e.Old.Path] = true
			}
			count++
			if err := fn(*e); err != nil || count == limit {
				q.gaps = slices.DeleteFunc(q.gaps, func(g hlc.Gap) bool { return g.Before <= e.Time })
				return err
			}
		}
	}
	return nil
}

// isStaged reports whether a file is a part of what a restore is still building.
func isStaged(s *mountcall.State) bool {
	return strings.Contains("/"+s.Path, "/"+command.StagingPrefix)
}

// stagedPaths holds the temporary paths under which completed restores have built their results.
type stagedPaths map[string]bool

// fold takes events newest first, and reports whether to show each. It turns the rename that
// completes a restore into an addition, and hides the steps before that.
func (s stagedPaths) fold(e *mountcall.Event) bool {
	if e.Action == mountcall.Renamed && isStaged(e.Old) && !isStaged(e.New) {
		s[e.Old.Path] = true
		e.Action = mountcall.Added
		e.Old = nil
		return true
	}
	for p := cmp.Or(e.New, e.Old).Path; len(s) > 0 && p != "."; p = path.Dir(p) {
		if s[p] {
			return false
		}
	}
	return true
}

// existsNow reports whether the name of a removed entry, or its path, is in use again.
func (q *logQuery) existsNow(e command.Entry, path string) bool {
	now := q.c.Store.Applied(q.c.Ctx, ids.Namespace)
	if _, _, err := namespace.Lookup(now, e.Dir, e.Name); err == nil {
		return true
	}
	names := strings.Split(path, "/")
	live, _ := q.c.WalkLive(now, names)
	return len(live) > len(names)
}

// state reads an entry, and returns nil if there is none, or if it is closed or no longer retained.
func (q *logQuery) state(e entryAt) (*fileAt, *mountcall.State, error) {
	if e.at == 0 {
		return nil, nil, nil
	}
	path, ok := q.paths.pathOf(e.Entry, e.at)
	if !ok {
		return nil, nil, q.c.Ctx.Err()
	}
	then, err := q.c.Reads.NamespaceAt(q.c.Ctx, e.at)
	var file *fileAt
	if err == nil {
		file, err = readFileAt(q.c, then, e.Ino, e.at)
	}
	switch k := state.KindOf(err); {
	case k == errs.Stale || k == errs.BeforeBeginning:
		return nil, nil, nil
	case err != nil:
		return nil, nil, err
	}
	return file, file.public(path), nil
}

// describe returns the event for q.changes[i], or nil if the caller may not see it or nothing differs.
func (q *logQuery) describe(i int) (*mountcall.Event, error) {
	l := q.changes[i]
	next := q.until + 1
	if i > 0 {
		next = q.changes[i-1].time
	}
	old, oldState, err := q.state(l.old)
	if err != nil {
		return nil, err
	}
	now, newState, err := q.state(l.new)
	if now == nil && err == nil && l.new.at != 0 && !q.isTree() { // the directory may have been opened later
		t := history.Binding{Dir: l.new.Dir, Ino: l.new.Ino, Since: l.new.at, Until: next}
		if at, closed := q.c.Viewer.FirstReachable(t); closed == nil {
			now, newState, err = q.state(entryAt{l.new.Entry, at})
		}
	}
	e := &mountcall.Event{Time: l.time, Action: mountcall.Modified, Old: oldState, New: newState}
	inPlace := l.old.Dir == l.new.Dir && l.old.Name == l.new.Name
	switch {
	case err != nil, old == nil && now == nil, now == nil && inPlace && l.new.at != 0:
		return nil, err
	case now == nil:
		e.Action = mountcall.Removed
	case old == nil && (!inPlace || l.old.at == 0):
		e.Action = mountcall.Added
	case old == nil || old.ino != now.ino:
	case !inPlace || oldState.Path != newState.Path && old.sameData(now):
		e.Action = mountcall.Renamed
	case !old.sameData(now):
	case len(old.differences(now)) > 0:
		e.Action = mountcall.Changed
	case old.attr.Lost || now.attr.Lost:
		e.Action = mountcall.Unknown
	default:
		return nil, nil
	}
	e.Author = mountcall.AuthorOf(q.authorOf(l))
	return e, nil
}

// authorOf returns the author of a change. For a change of names, that is recorded in the inodes
// whose ctime it set: the file, or a directory above it.
func (q *logQuery) authorOf(l logChange) ids.Author {
	if l.author.Node != 0 {
		return l.author
	}
	r := q.c.Store.Before(q.c.Ctx, ids.Namespace, l.time+1)
	e := cmp.Or(l.new, l.old)
	inos := []ids.Ino{e.Ino, e.Dir}
	for i := 0; i < len(inos) && i < history.MaxDepth; i++ {
		inode, err := namespace.Stat(r, inos[i])
		if inode.Ctime == int64(l.time) {
			return inode.Author
		}
		if (i > 0 || e.Dir == 0) && err == nil && inos[i] != q.c.Root && inos[i] != ids.RootIno {
			inos = append(inos, inode.Parent)
		}
	}
	return ids.Author{}
}

// Moments serves mountcall.Moments.
func Moments(c *command.Call, req mountcall.MomentsRequest) (reply mountcall.MomentsReply, err error) {
	q, err := newLogQuery(c, req.Path, req.After, req.Until)
	if err != nil {
		return reply, err
	}
	if req.Writes {
		q.maxWrites = mountcall.MaxWrites
	}
	if err := q.find(false); err != nil {
		return reply, err
	}
	shown := func(e entryAt) (ok bool) {
		if e.at != 0 {
			_, ok = q.paths.pathOf(e.Entry, e.at)
		}
		return ok
	}
	for _, l := range q.changes {
		if at := l.visibleAt(q.retained); at <= q.until && (shown(l.new) || shown(l.old)) {
			reply.Moments = append(reply.Moments, at)
		}
	}
	slices.Sort(reply.Moments)
	reply.Moments = slices.Compact(reply.Moments)
	reply.Gaps = q.gaps
	return reply, q.paths.err()
}
