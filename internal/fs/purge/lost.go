package purge

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A budget discards the history of each inode on its own, and an entry belongs to its directory. Suppose that Ann
// empties a secret in a shared directory and moves the file away, and then Bob's temporary files use up his budget
// there. The directory loses its past entries, but the secret is charged to Ann and stays in history.
//
// The versions of Ann's inode still say that the file had a name then, and in which directory. That is a lost entry.
// A plan follows lost entries like any others within a tree that is purged as a whole. Where the name matters, the
// plan can only guess; see strays.go.

// A lostEntry has no Name. Its Dir is anywhere if the inode has had hard links, or has lost its own versions too.
type lostEntry struct {
	namespace.Entry
	typ namespace.Type
}

// anywhere is the directory of a lost entry of which nothing more is known.
const anywhere ids.Ino = 0

// lostEntries has the lost entries of the regular files and the directories, by Dir.
type lostEntries map[ids.Ino][]lostEntry

// A lostSearch finds the lost entries.
type lostSearch struct {
	x        *index.Index
	names    index.Reader
	filter   *retain.Filter
	retained retention.Retained
	lost     lostEntries
	dirs     map[ids.Ino]bool // includes all directories that may have lost their own versions

	examined ids.Ino           // the versions of an inode are adjacent
	known    []namespace.Entry // the stored entries of examined
}

// findLostEntries reads the past versions of all inodes.
func findLostEntries(x *index.Index) lostEntries {
	names := x.At(ids.Namespace, hlc.Latest)
	s := lostSearch{x: x, names: names, filter: retain.RulesOf(names).Filter(), lost: lostEntries{}}
	s.dirs = map[ids.Ino]bool{}
	_, s.retained = retain.Retained(names)
	cutoff := retain.GetBudget(names).Cutoff
	x.Superseded(ids.Namespace, namespace.InodeKey(0), namespace.InodeKey(math.MaxUint64), func(v index.Version) bool {
		if v.Since <= cutoff {
			s.addVersion(v)
		}
		return true
	})
	retain.Trimmed(names, func(ino ids.Ino) { s.dirs[ino] = true })
	for _, dir := range slices.Sorted(maps.Keys(s.dirs)) {
		if dir != anywhere && dir != ids.RootIno {
			s.addBeforeHorizon(dir)
		}
	}
	return s.lost
}

// addVersion adds an entry for a version of an inode that has more links than history has entries. Each change of an
// inode's entries begins a new version.
func (s *lostSearch) addVersion(v index.Version) {
	ino := namespace.Owner(v.Key)
	inode, _ := namespace.DecodeInode(v.Value)
	e, ok := entryOf(ino, inode, v)
	keeps := func(since, until hlc.Timestamp) bool {
		return s.filter.Keeps(retain.Row{Ino: ino, Key: v.Key, Since: since, Until: until})
	}
	if !ok || !keeps(v.Since, v.Until) {
		return
	}
	// The data of a removed file ends just after its last entry, so a horizon can lie in between.
	if inode.Nlink == 0 && (keeps(e.Since, e.Until) || !namespace.Deleted(s.names, ino)) {
		return
	}
	if inode.IsDir() { // the directory may have moved in a later version that is gone
		e.Until = shownUntil(s.names, s.filter, retain.Row{Ino: ino, Key: v.Key, Since: v.Since, Until: v.Until})
		s.dirs[ino] = true
	}
	missing := 1
	if inode.Relinked {
		missing = max(1, int(inode.Nlink))
	}
	for _, k := range s.entriesOf(ino) {
		if k.Since > e.Since || k.Until <= e.Since {
			continue
		}
		during := rowOf(k)
		during.Since = e.Since
		during.Until = min(e.Until, k.Until)
		if s.isExact(k, e.typ) || !inode.IsDir() && (k.Since == e.Since || s.filter.InSnapshot(during)) {
			missing--
		}
	}
	if missing <= 0 {
		return
	}
	s.dirs[e.Dir] = true
	all := s.lost[e.Dir]
	if last := len(all) - 1; last >= 0 && all[last].Ino == ino && all[last].Since == e.Until {
		all[last].Since = e.Since
		return
	}
	s.lost[e.Dir] = append(all, e)
}

func (s *lostSearch) entriesOf(ino ids.Ino) []namespace.Entry {
	if ino != s.examined {
		s.examined = ino
		s.known = entriesOf(s.x, ino)
	}
	return s.known
}

// isExact reports whether an entry has lasted for as long as it seems. An entry that only a snapshot has kept
// may have ended earlier; see plan.endOf.
func (s *lostSearch) isExact(e namespace.Entry, t namespace.Type) bool {
	return outlastsHorizon(s.names, rowOf(e)) ||
		t == namespace.Directory && e.Until == rowEnd(s.x, namespace.DirentKey(e.Dir, e.Name), e.Since)
}

// entryOf returns the entry that a version of a regular file or a directory tells of. For a file without links,
// that is the last moment before the version.
func entryOf(ino ids.Ino, inode namespace.Inode, v index.Version) (_ lostEntry, ok bool) {
	e := namespace.Entry{Dir: cmp.Or(inode.Parent, inode.Home), Ino: ino, Since: v.Since, Until: v.Until}
	if inode.IsDir() {
		return lostEntry{e, namespace.Directory}, inode.Nlink > 0 && ino != ids.RootIno
	}
	if inode.Relinked {
		e.Dir = anywhere
	}
	if inode.Nlink == 0 {
		e.Since = v.Since - 1
		e.Until = v.Since
	}
	return lostEntry{e, namespace.Regular}, inode.Type() == namespace.Regular && !inode.Linkable
}

// addBeforeHorizon adds the lost entries of a directory for the time whose versions the directory has lost too. It
// ignores other inodes.
func (s *lostSearch) addBeforeHorizon(dir ids.Ino) {
	horizon := retain.HorizonOf(s.names, dir)
	if horizon.Before == 0 {
		return
	}
	then, _ := namespace.Stat(s.x.At(ids.Namespace, horizon.Before), dir)
	now, _ := namespace.Stat(s.names, dir)
	switch {
	case then.IsDir() && then.Nlink > 0:
		if s.retained.Any(horizon.Stable, horizon.Before) { // otherwise then may be an earlier version
			s.addSpan(dir, then.Parent, horizon.Stable, horizon.Before)
		}
		s.addSpan(dir, anywhere, hlc.Timestamp(then.Btime), horizon.Stable)
	case now.IsDir() && now.Nlink > 0: // the version at the horizon has expired
		s.addSpan(dir, anywhere, hlc.Timestamp(now.Btime), horizon.Stable)
	default: // a deleted directory has existed for at least as long as its entries
		since := hlc.Latest
		var until hlc.Timestamp
		extend := func(e namespace.Entry, _ namespace.Type) {
			since = min(since, e.Since)
			until = max(until, e.Until)
		}
		namespace.Entries(s.x, dir, "", extend)
		for _, e := range s.lost[dir] {
			extend(e.Entry, e.typ)
		}
		s.addSpan(dir, anywhere, since, min(until, horizon.Before))
	}
}

// addSpan adds an entry of a directory, up to the last time in [since, until) for which history has none.
func (s *lostSearch) addSpan(dir, parent ids.Ino, since, until hlc.Timestamp) {
	for since < until {
		i := slices.IndexFunc(s.entriesOf(dir), func(k namespace.Entry) bool {
			return k.Since < until && until <= k.Until && s.isExact(k, namespace.Directory)
		})
		if i < 0 {
			e := namespace.Entry{Dir: parent, Ino: dir, Since: since, Until: until}
			s.lost[parent] = append(s.lost[parent], lostEntry{e, namespace.Directory})
			return
		}
		until = s.known[i].Since
	}
}

// addLost adds the files that lost entries show below the directories of the plan.
func (p *plan) addLost() {
	if p.lostUntil == 0 {
		return
	}
	// A horizon may advance at any time, so the search must come after the first walk.
	p.lost = findLostEntries(p.x)
	dirs := p.walked
	p.walked = map[ids.Ino]hlc.Timestamp{}
	p.addTrees(dirs)
}

// A stay is a time (Since, Until] during which a file may have been at the path.
type stay struct {
	Ino          ids.Ino
	Since, Until hlc.Timestamp
	// Next is the first retained timestamp from Until on. A row that has ended during the stay may seem to
	// last up to there; see plan.endOf.
	Next hlc.Timestamp

	isLast bool // history has no later name of the file, so all of the file's data has ended here
}

// guessStays returns the stays that the plan would have too if each lost entry had had the right name, and that no
// purge has covered. They are in the order of the files.
func (p *plan) guessStays() (stays []stay) {
	if p.lostUntil == 0 {
		return nil
	}
	guess := newPlan(p.x, p.path)
	guess.isSibling = p.isSibling
	guess.lost = p.lost
	guess.guesses = true
	guess.addTrees(guess.followPath())
	filter := p.newFilter()
	_, retained := retain.Retained(p.names())
	for _, ino := range slices.Sorted(maps.Keys(guess.files)) {
		s := stay{Ino: ino, Until: guess.files[ino]}
		isTaken := s.Until <= p.files[ino] || p.files[ino] != 0 && !p.hasName(ino) ||
			retain.RulesOf(p.names()).Purged(ino, s.Until-1)
		isNew := s.Until > guess.lostUntil // the file has arrived after the plan
		horizon := retain.HorizonOf(p.names(), ino)
		if isTaken || isNew || horizon == retain.Erased {
			continue
		}
		s.Since = retained.First(max(guess.arrived[ino], p.files[ino], horizon.Before))
		s.Next = retained.First(s.Until)
		s.isLast = !p.hasName(ino) && !p.isReachable(filter, ino, s.Until, hlc.Latest)
		if s.Since < s.Until || s.isLast {
			stays = append(stays, s)
		}
	}
	return stays
}
