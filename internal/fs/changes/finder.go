package changes

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"dfs/internal/fs/command"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// logChange is a change that the index rows show, before its states and paths have been read.
type logChange struct {
	time     hlc.Timestamp
	old, new entryAt    // zero if the file did not exist
	author   ids.Author // zero if it must be looked up
	replaced entryAt    // the file that had the new name of a rename, if any
}

// entryAt is an entry at a retained timestamp.
type entryAt struct {
	command.Entry
	at hlc.Timestamp
}

// visibleAt returns the first retained timestamp that shows the change.
func (l *logChange) visibleAt(retained retention.Retained) hlc.Timestamp {
	return cmp.Or(l.new.at, retained.First(l.time))
}

// removedDir returns the directory that the change removes, or the highest inode number.
func (l *logChange) removedDir() ids.Ino {
	if l.new.at == 0 && l.old.Type == namespace.Directory {
		return l.old.Ino
	}
	return ^ids.Ino(0)
}

// namedFile is a history.Binding with its name.
type namedFile struct {
	history.Binding
	name string
}

func (n namedFile) entry() command.Entry {
	return command.Entry{Dir: n.Dir, Name: n.name, Ino: n.Ino, Type: n.Type}
}

// changeFinder collects the changes in the interval (after, until].
type changeFinder struct {
	c            *command.Call
	paths        *pathFinder
	retained     retention.Retained
	after, until hlc.Timestamp
	namesOnly    bool // skip changes of contents and attributes
	maxWrites    int  // if not 0, each write is a change, and a file with more than this many is sampled
	changed      *inodeFilter
	lastPath     pathFiles // see filesAt

	mu      sync.Mutex // the files of a directory are examined in parallel, since the reads may be remote
	changes []logChange
	gaps    []hlc.Gap // in the history of the namespace, and of the files that were examined
	final   sync.Map  // the shardLosses of the data shards that are known to be final up to until
}

// shardLosses is the result of contents.Gaps.
type shardLosses struct {
	gaps    []hlc.Gap
	revived hlc.Timestamp
}

// first returns a file at the first retained timestamp of its binding.
func (s *changeFinder) first(n namedFile) entryAt {
	return entryAt{n.entry(), n.Readable(s.c.Ctx, s.c.Store, s.retained).First(n.Since)}
}

// last returns a file at the last retained timestamp of its binding, up to s.until.
func (s *changeFinder) last(n namedFile) entryAt {
	at, _ := s.retained.Resolve(min(n.Until-1, s.until))
	return entryAt{n.entry(), at}
}

// ended returns when a binding was first seen to have ended.
func (s *changeFinder) ended(n namedFile) hlc.Timestamp { return s.retained.First(n.Until) }

func (s *changeFinder) add(l logChange) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.after < l.time && l.time <= s.until {
		s.changes = append(s.changes, l)
	}
}

// addGaps adds those of gaps that overlap (after, until].
func (s *changeFinder) addGaps(gaps []hlc.Gap, after, until hlc.Timestamp) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range gaps {
		if g.Overlaps(after, until) {
			s.gaps = hlc.MergeGaps(append(s.gaps, g))
		}
	}
}

// addFileGaps waits until the shard of a regular file is final up to s.until, and adds the intervals
// of a binding in which it may lack changes to the file.
func (s *changeFinder) addFileGaps(n namedFile) error {
	sub := s.c.Store.DataShard(n.Ino)
	known, final := s.final.Load(sub)
	if !final {
		if _, err := s.c.Reads.AsOf(s.c.Ctx, sub, s.until); err != nil {
			return err
		}
		gaps, revived := contents.Gaps(s.c.Store.Applied(s.c.Ctx, sub))
		known = shardLosses{gaps, revived}
		s.final.Store(sub, known)
	}
	losses := known.(shardLosses)
	first := s.retained.First(max(n.Since, s.after))
	last := min(n.Until-1, s.until)
	s.addGaps(losses.gaps, first, last)
	if first >= min(losses.revived, last) {
		return nil
	}
	// The shard may have collected versions that the rewound namespace takes for retained.
	then, err := s.c.Reads.AsOf(s.c.Ctx, sub, first)
	if err == nil {
		if a, _ := contents.Stat(then, n.Ino); a.Lost {
			s.addGaps([]hlc.Gap{{After: first, Before: losses.revived}}, first, last)
		}
	}
	return err
}

// check fails if the call is canceled or has found too many changes.
func (s *changeFinder) check() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.c.CheckItems(len(s.changes))
}

// sameSave is the longest pause between steps that count as one save: from creating a file to the
// first write, and from moving the old file aside to creating the new one.
const sameSave = hlc.Timestamp(time.Second)

// writeRun is a series of changes to a regular file by one writer; see contents.Begin.
type writeRun struct {
	first, last hlc.Timestamp // the times of its changes
	at          hlc.Timestamp // a retained timestamp that shows its result
	author      ids.Author
	reopened    bool // the file had been closed before it
}

// versions calls fn with the rows of a key that a retained timestamp sees during a binding, newest
// first, each with the first such timestamp. The last call is for the row in effect when the
// binding began.
func (s *changeFinder) versions(
	n namedFile, sub ids.Subgroup, key []byte, fn func(value []byte, since, at hlc.Timestamp) bool,
) {
	readable := n.Readable(s.c.Ctx, s.c.Store, s.retained)
	until := min(n.Until, s.until+1)
	s.c.Store.History(s.c.Ctx, sub, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		at := readable.First(max(since, n.Since))
		more := deleted || at >= until || fn(value, since, at)
		until = min(until, since)
		return more && since > n.Since && s.c.Ctx.Err() == nil
	})
}

// writeRuns returns the write runs during a binding, newest first, back to one that ended by after.
// Where retention has thinned history, each retained state is a run of its own.
func (s *changeFinder) writeRuns(n namedFile) (runs []writeRun) {
	open := false
	sub := s.c.Store.DataShard(n.Ino)
	s.versions(n, sub, contents.AttrKey(n.Ino), func(value []byte, since, at hlc.Timestamp) bool {
		a, err := contents.DecodeAttr(value)
		changed := min(since, hlc.Timestamp(a.Ctime)) // earlier if the row changed only the atime
		if err != nil || changed <= n.Since {
			if last := len(runs) - 1; last >= 0 && !open && a.Written != 0 { // a contents.Fill was the first version
				runs[last].reopened = true
			}
			return false
		}
		thinned := at > since
		if len(runs) == 0 || changed < runs[len(runs)-1].first && (!open || thinned) {
			runs = append(runs, writeRun{last: changed, author: a.Author})
		}
		run := &runs[len(runs)-1]
		run.first = changed
		if changed == run.last {
			run.at = at
		}
		run.reopened = a.Written == 0 && a.Set&contents.AtimeSet == 0
		open = !thinned && !(a.First && changed == since)
		// A row that changed only the atime may be far later than its run, so it does not end the search.
		return max(run.last, since) > s.after && len(runs) <= command.MaxItems
	})
	return runs
}

// writes is like writeRuns, but makes each write after s.after a run of its own. Whenever it has more than
// s.maxWrites, it drops every other one.
func (s *changeFinder) writes(n namedFile) (runs []writeRun) {
	count := 0
	stride := 1
	previous := hlc.Latest
	sub := s.c.Store.DataShard(n.Ino)
	s.versions(n, sub, contents.AttrKey(n.Ino), func(value []byte, since, at hlc.Timestamp) bool {
		a, err := contents.DecodeAttr(value)
		changed := min(since, hlc.Timestamp(a.Ctime))
		if err != nil || changed <= max(n.Since, s.after) {
			return false
		}
		if changed == previous { // the newer row changed only the atime
			if run := &runs[len(runs)-1]; run.last == changed {
				run.at = at
			}
			return true
		}
		if count%stride == 0 {
			runs = append(runs, writeRun{first: changed, last: changed, at: at, author: a.Author})
		}
		count++
		previous = changed
		if len(runs) > s.maxWrites {
			half := (len(runs) + 1) / 2
			for i := range half {
				runs[i] = runs[2*i]
			}
			runs = runs[:half]
			stride = 2 * stride
		}
		return true
	})
	return runs
}

// attributeChanges returns the changes of an inode's record during a binding, newest first, except
// those that only reflect links or directory entries.
func (s *changeFinder) attributeChanges(n namedFile) (found []writeRun) {
	var newer namespace.Inode
	var newerAt hlc.Timestamp
	s.versions(n, ids.Namespace, namespace.InodeKey(n.Ino), func(value []byte, since, at hlc.Timestamp) bool {
		inode, err := namespace.DecodeInode(value)
		if err != nil {
			return false
		}
		time := hlc.Timestamp(newer.Ctime)
		linked := inode.Nlink != newer.Nlink || inode.IsDir() && newer.Mtime == newer.ChangeTime()
		if newerAt != 0 && inode.Ctime != newer.Ctime && time > n.Since && time <= newerAt &&
			(!linked || inode.Mode != newer.Mode || inode.UID != newer.UID || inode.GID != newer.GID) {
			found = append(found, writeRun{first: time, last: time, at: newerAt, author: newer.Author})
		}
		newer = inode
		newerAt = at
		return since > s.after
	})
	return found
}

// addVersions adds the changes of contents and attributes during a binding. If the binding began
// with the creation of the file, the write run that filled it is returned instead.
func (s *changeFinder) addVersions(n namedFile) (filled writeRun, _ error) {
	if s.namesOnly {
		return filled, s.check()
	}
	var runs []writeRun
	if n.Type == namespace.Regular {
		if err := s.addFileGaps(n); err != nil {
			return filled, err
		}
		if s.maxWrites != 0 {
			runs = s.writes(n)
		} else {
			runs = s.writeRuns(n)
		}
	}
	if last := len(runs) - 1; last >= 0 && s.fills(n, runs[last]) {
		runs[last].first = n.Since
		filled = runs[last]
	}
	all := slices.Clone(runs)
	for _, change := range s.attributeChanges(n) {
		for len(runs) > 0 && runs[0].first > change.last {
			runs = runs[1:]
		}
		if len(runs) == 0 || runs[0].at < change.at && runs[0].last < change.last { // not part of a run
			all = append(all, change)
		}
	}
	for _, run := range all {
		if run.last != filled.last {
			before, _ := s.retained.Resolve(run.first - 1)
			s.add(logChange{
				time: run.last, old: entryAt{n.entry(), before}, new: entryAt{n.entry(), run.at}, author: run.author,
			})
		}
	}
	return filled, s.check()
}

// fills reports whether the oldest write run of a binding belongs to the creation of its file.
func (s *changeFinder) fills(n namedFile, run writeRun) bool {
	first := s.first(n).at
	if run.at == first {
		return true // no retained timestamp shows the file before the run
	}
	if s.maxWrites != 0 {
		return false
	}
	inode, _ := namespace.Stat(s.c.Store.Before(s.c.Ctx, ids.Namespace, first+1), n.Ino)
	return inode.Btime == int64(n.Since) && run.first-n.Since < sameSave && !run.reopened && run.last > s.after
}

// beginning returns the change with which a binding began, given the result of addVersions.
func (s *changeFinder) beginning(n namedFile, filled writeRun) logChange {
	if filled.last != 0 {
		created, _ := namespace.Stat(s.c.Store.Before(s.c.Ctx, ids.Namespace, n.Since+1), n.Ino)
		if created.Ctime == int64(n.Since) && created.Author.Node == filled.author.Node {
			filled.author.Process = created.Author.Process // a write does not record it
		}
		return logChange{time: filled.last, new: entryAt{n.entry(), filled.at}, author: filled.author}
	}
	return logChange{time: n.Since, new: s.first(n)}
}

// below adds the changes to the entries of a directory during its binding, and to all below them.
func (s *changeFinder) below(dir history.Binding, depth int) error {
	after := max(dir.Since, s.after)
	end := s.last(namedFile{Binding: dir}).at
	if end < after || depth > history.MaxDepth {
		return nil
	}
	names, subdirs, err := s.changedNames(dir, after, end)
	if err != nil {
		return err
	}
	found := make([][]history.Binding, len(names))
	err = state.InParallel(nil, len(names), func(i int) error {
		if err := s.check(); err != nil {
			return err
		}
		for _, t := range s.c.History.Bindings(s.c.Ctx, s.retained, dir.Ino, names[i]) {
			if t.Since > end || t.Until <= after {
				continue
			}
			// A directory that is renamed brings older entries along. A batch can create or remove a directory
			// together with its entries.
			began := t.Since >= dir.Since
			ended := t.Until < dir.Until || t.Until == dir.Until && s.endsAtMoment(dir)
			t.Since = max(t.Since, dir.Since)
			t.Until = min(t.Until, dir.Until)
			if err := s.addBinding(namedFile{t, names[i]}, began, ended); err != nil {
				return err
			}
			if t.Type == namespace.Directory {
				found[i] = append(found[i], t)
			}
		}
		return nil
	})
	for _, t := range append(subdirs, slices.Concat(found...)...) {
		if err == nil {
			err = s.below(t, depth+1)
		}
	}
	return err
}

// endsAtMoment reports whether a binding ends within the interval, at a timestamp that is retained.
func (s *changeFinder) endsAtMoment(b history.Binding) bool {
	return b.Until <= s.until && s.retained.Has(b.Until)
}

// isRemoved reports whether the binding of a directory ends at a moment that removes the directory.
func (s *changeFinder) isRemoved(dir history.Binding) bool {
	if !s.endsAtMoment(dir) {
		return false
	}
	inode, _ := namespace.Stat(s.c.Store.Before(s.c.Ctx, ids.Namespace, dir.Until+1), dir.Ino)
	return inode.Nlink == 0
}

// changedNames returns the names in a directory that were rebound in (after, end] or whose inode may
// have changed, and the subdirectories under all other names.
func (s *changeFinder) changedNames(
	dir history.Binding, after, end hlc.Timestamp,
) (names []string, subdirs []history.Binding, _ error) {
	then, err := s.c.Reads.NamespaceAt(s.c.Ctx, end)
	if err != nil {
		return nil, nil, err
	}
	from := namespace.DirentKey(dir.Ino, "")
	to := namespace.DirentKey(dir.Ino+1, "")
	s.c.Store.ChangedKeys(s.c.Ctx, ids.Namespace, from, to, after, end, func(key []byte) bool {
		names = append(names, string(key[len(from):]))
		err = s.c.CheckItems(len(s.changes) + len(names))
		return err == nil
	})
	steady := slices.DeleteFunc(command.ListEntries(then, dir.Ino), func(e command.Entry) bool {
		_, rebound := slices.BinarySearch(names, e.Name)
		return rebound
	})
	filtered := end == s.until && !s.namesOnly
	if err == nil && filtered {
		err = s.changed.load(steady)
	}
	emptied := len(steady) > 0 && s.isRemoved(dir) // by the batch that has removed the directory
	for _, e := range steady {
		if emptied || !s.namesOnly && (!filtered || s.changed.has(e.Ino)) {
			names = append(names, e.Name)
		} else if e.Type == namespace.Directory {
			subdirs = append(subdirs, history.Binding{
				Dir: dir.Ino, Ino: e.Ino, Type: e.Type, Since: dir.Since, Until: dir.Until,
			})
		}
	}
	return names, subdirs, cmp.Or(err, s.check())
}

// addBinding adds the changes to a file during a binding. began and ended say whether the ends of
// the binding are changes of their own.
func (s *changeFinder) addBinding(n namedFile, began, ended bool) error {
	filled, err := s.addVersions(n)
	if began {
		s.add(s.beginning(n, filled))
	}
	if ended {
		s.add(logChange{time: s.ended(n), old: s.last(n)})
	}
	return err
}

// pairRenames merges an end and a beginning of bindings that become visible together: of one inode
// into a rename, and of one name into a replacement.
func (s *changeFinder) pairRenames() {
	type key struct {
		at       hlc.Timestamp
		ino, dir ids.Ino
		name     string
	}
	ends := map[key]*logChange{}
	for i := range s.changes {
		if l := &s.changes[i]; l.new.at == 0 {
			ends[key{at: l.time, ino: l.old.Ino}] = l
			ends[key{at: l.time, dir: l.old.Dir, name: l.old.Name}] = l
		}
	}
	for _, byName := range []bool{false, true} {
		for i := range s.changes {
			l := &s.changes[i]
			k := key{at: l.new.at, ino: l.new.Ino}
			if byName {
				k = key{at: l.new.at, dir: l.new.Dir, name: l.new.Name}
			}
			if end := ends[k]; end != nil && end.time != 0 && (l.old.at == 0 || byName) {
				if l.old.at != 0 {
					l.replaced = end.old
				}
				l.old = cmp.Or(l.old, end.old)
				end.time = 0
			}
		}
	}
	s.changes = slices.DeleteFunc(s.changes, func(l logChange) bool { return l.time == 0 })
}
