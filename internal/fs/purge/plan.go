package purge

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"dfs/internal/api/mountcall"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A plan is what the namespace says about a path.
type plan struct {
	x      *index.Index
	path   string
	files  map[ids.Ino]hlc.Timestamp // files, and when each has last left the path
	inside map[entryID]hlc.Timestamp // entries of those files, and until when each was within the path
	walked map[ids.Ino]hlc.Timestamp // directories, and until when each was

	isSibling bool                  // see mountcall.PurgeMode
	snapshots func() *retain.Filter // loaded at the first call

	// See lost.go.
	lostUntil hlc.Timestamp             // up to here, a directory on the way may have lost entries
	lost      lostEntries               // nil until addLost needs them
	guesses   bool                      // a lost entry has any name, and one that is anywhere is on the way
	arrived   map[ids.Ino]hlc.Timestamp // when each of files has got its first entry in inside

	// See strays.go.
	parents map[ids.Ino]hlc.Timestamp // the directories that have had the path's last name, as in walked
	strays  map[ids.Ino]stray         // those that the purge takes
	open    int                       // the number of strays that stay, because they may be open
	shown   []ids.Ino                 // those that stay, because history shows them elsewhere
	renamed []stay                    // those that have a later name, which keeps what they have taken along
}

// names returns the newest state of the namespace.
func (p *plan) names() index.Reader { return p.x.At(ids.Namespace, hlc.Latest) }

type entryID struct {
	dir   ids.Ino
	name  string
	since hlc.Timestamp
}

func newPlan(x *index.Index, relative string) *plan {
	p := &plan{
		x: x, path: relative, files: map[ids.Ino]hlc.Timestamp{}, inside: map[entryID]hlc.Timestamp{},
		walked: map[ids.Ino]hlc.Timestamp{}, arrived: map[ids.Ino]hlc.Timestamp{}, strays: map[ids.Ino]stray{},
	}
	p.snapshots = sync.OnceValue(p.newFilter)
	return p
}

// followPath adds the files that have had the path, which is clean and relative to the root. It returns the
// directories that have had the path, and until when.
func (p *plan) followPath() map[ids.Ino]hlc.Timestamp {
	dirs := map[ids.Ino]hlc.Timestamp{ids.RootIno: hlc.Latest}
	if p.path != "." {
		names := strings.Split(p.path, "/")
		for i, name := range names {
			p.parents = dirs
			dirs = p.descend(dirs, name, i == len(names)-1)
		}
	}
	return dirs
}

// addTrees adds the files that have been below the directories from followPath (PG1).
func (p *plan) addTrees(dirs map[ids.Ino]hlc.Timestamp) {
	if p.isSibling {
		return
	}
	for {
		maps.DeleteFunc(dirs, func(dir ids.Ino, until hlc.Timestamp) bool { return until <= p.walked[dir] })
		if len(dirs) == 0 {
			return
		}
		maps.Copy(p.walked, dirs)
		dirs = p.descend(dirs, "", true)
	}
}

// descend visits the entries with a name, or all if it is empty, that each of dirs had before its
// timestamp. It returns the subdirectories in the same form, and adds the files if asked to.
func (p *plan) descend(dirs map[ids.Ino]hlc.Timestamp, name string, addFiles bool) map[ids.Ino]hlc.Timestamp {
	subdirs := map[ids.Ino]hlc.Timestamp{}
	visit := func(e namespace.Entry, t namespace.Type, left hlc.Timestamp) {
		switch until := min(e.Until, left); {
		case e.Since >= until:
		case t == namespace.Directory:
			subdirs[e.Ino] = max(subdirs[e.Ino], until)
		case t == namespace.Regular && addFiles:
			id := entryID{e.Dir, e.Name, e.Since}
			p.files[e.Ino] = max(p.files[e.Ino], until)
			p.inside[id] = max(p.inside[id], until)
			p.arrived[e.Ino] = min(cmp.Or(p.arrived[e.Ino], e.Since), e.Since)
		}
	}
	for dir, left := range dirs {
		var entries []namespace.Entry
		namespace.Entries(p.x, dir, name, func(e namespace.Entry, t namespace.Type) {
			visit(e, t, min(left, p.endOf(e, t)))
			if name != "" {
				entries = append(entries, e)
			}
		})
		// A lost entry has ended by the horizon, and cannot have had the name while another entry had it.
		horizon := retain.HorizonOf(p.names(), dir).Before
		lostUntil := min(left, horizon)
		for _, e := range entries {
			if outlastsHorizon(p.names(), rowOf(e)) {
				lostUntil = min(lostUntil, e.Since)
			}
		}
		p.lostUntil = max(p.lostUntil, lostUntil)
		if name == "" || p.guesses {
			for _, e := range p.lost[dir] {
				visit(e.Entry, e.typ, lostUntil)
			}
		}
	}
	if p.guesses {
		for _, e := range p.lost[anywhere] {
			visit(e.Entry, e.typ, p.lostUntil)
		}
	}
	return subdirs
}

// endOf returns when an entry has ended, by the row that leads from the inode back to the entry (PG2).
//
// Garbage collection drops the versions of a name that no retained moment shows, and the version before those
// then seems to last longer. Suppose that a/f is in an hourly moment, moves to b, and is in a snapshot of b, and that
// another a/f is created afterwards. A day later, a/f seems to have lasted until that creation, and so through
// the snapshot. The other row is not reused by other inodes.
//
// But a directory has one such row for all of its names in a parent. If the rows disagree, both may be late. The entry
// then counts up to the last moment that shows it, and any later time is expired or is that of a lost entry.
func (p *plan) endOf(e namespace.Entry, t namespace.Type) hlc.Timestamp {
	if e.Until == hlc.Latest {
		return e.Until
	}
	if t != namespace.Directory {
		return min(e.Until, rowEnd(p.x, namespace.LinkKey(e.Ino, e.Dir, e.Name), e.Since))
	}
	linkEnd := rowEnd(p.x, namespace.LinkKey(e.Ino, e.Dir, ""), e.Since)
	if linkEnd == e.Until {
		return e.Until
	}
	e.Until = min(e.Until, linkEnd)
	return shownUntil(p.names(), p.snapshots(), rowOf(e))
}

// rowEnd returns the timestamp of the first stored change of a key after a timestamp, or hlc.Latest.
func rowEnd(x *index.Index, key []byte, after hlc.Timestamp) hlc.Timestamp {
	end := hlc.Latest
	x.Oldest(ids.Namespace, key, after, hlc.Latest, func(since hlc.Timestamp, _ []byte, _ bool) bool {
		end = since
		return false
	})
	return end
}

// shownUntil returns the timestamp after the last one at which history retains a row of the namespace.
func shownUntil(names index.Reader, filter *retain.Filter, row retain.Row) hlc.Timestamp {
	until := row.Since
	_, retained := retain.Retained(names)
	if at, ok := retained.Resolve(row.Until - 1); ok && outlastsHorizon(names, row) {
		until = max(until, at+1)
	}
	for at := range filter.Snapshots(row) {
		until = max(until, at+1)
	}
	for _, pin := range retain.ExpiredPins(names) {
		if pin.At < row.Until && pin.Covers(row.Ino) && pin.At >= retain.HorizonOf(names, row.Ino).Before {
			until = max(until, pin.At+1)
		}
	}
	return until
}

// outlastsHorizon reports whether a row of the namespace has lasted beyond the horizon of its inode. The row may only
// seem to, unless a retained moment has needed the inode's rows from the horizon on.
func outlastsHorizon(names index.Reader, row retain.Row) bool {
	horizon := retain.HorizonOf(names, row.Ino)
	if horizon.Before == 0 {
		return true
	}
	_, retained := retain.Retained(names)
	return row.Until > horizon.Before && retained.Any(horizon.Stable, row.Until)
}

func rowOf(e namespace.Entry) retain.Row {
	return retain.Row{Ino: e.Dir, Key: namespace.DirentKey(e.Dir, e.Name), Since: e.Since, Until: e.Until}
}

// isVain reports whether a plan has no file, and its path may be mistyped or has never had any. The path of a
// directory or of an earlier purge is right, and may have had files that a horizon now hides.
func (p *plan) isVain() bool {
	if len(p.files) > 0 {
		return false
	}
	isSame := func(record retain.PurgeRecord) bool { return record.Path == p.path }
	return p.lostUntil == 0 || len(p.walked) == 0 && !slices.ContainsFunc(retain.PurgeRecords(p.names()), isSame)
}

// purged returns the files in ascending order.
func (p *plan) purged() (files []retain.PurgedFile) {
	for ino, left := range p.files {
		files = append(files, retain.PurgedFile{Ino: ino, Before: max(left, p.strays[ino].before)})
	}
	for ino, s := range p.strays {
		if p.files[ino] == 0 {
			files = append(files, retain.PurgedFile{Ino: ino, Before: s.before, Partly: s.before != 0})
		}
	}
	slices.SortFunc(files, func(a, b retain.PurgedFile) int { return cmp.Compare(a.Ino, b.Ino) })
	return files
}

// current returns the number of entries that exist within the path.
func (p *plan) current() (count int) {
	for _, until := range p.inside {
		if until == hlc.Latest {
			count++
		}
	}
	return count
}

// shared returns the other paths of the plan's files, and the paths of copies. Each path goes through
// the last names of its directories, or else is the path in a snapshot. extended is the result of
// Service.free.
func (p *plan) shared(copies map[ids.Ino]bool, extended map[ids.Ino]hlc.Gap) []mountcall.SharedPath {
	dirs := map[ids.Ino]namespace.Entry{}
	byPath := map[string]mountcall.SharedPath{}
	add := func(e namespace.Entry, s mountcall.SharedPath) {
		s.Path = p.pathOf(e, dirs)
		old, ok := byPath[s.Path]
		if !ok || rank(s) < rank(old) {
			byPath[s.Path] = s
		}
	}
	for _, ino := range slices.Sorted(maps.Keys(copies)) {
		for _, e := range entriesOf(p.x, ino) {
			add(e, mountcall.SharedPath{Relation: mountcall.Copy, Exists: e.Until == hlc.Latest, Keeps: true})
		}
	}
	losses := newSnapshotLosses(p, dirs)
	for _, ino := range slices.Sorted(maps.Keys(p.files)) {
		entries := entriesOf(p.x, ino)
		keptFrom := hlc.Latest
		if slices.ContainsFunc(entries, func(e namespace.Entry) bool { return e.Until == hlc.Latest && p.leaves(e) }) {
			keptFrom = p.files[ino]
		}
		for _, e := range entries {
			losses.add(e, keptFrom)
			if !p.leaves(e) {
				continue
			}
			s := mountcall.SharedPath{Relation: p.relation(e, entries), Exists: e.Until == hlc.Latest}
			s.Keeps = s.Exists || e.Until > keptFrom
			gap, isExtended := extended[ino]
			if isExtended && s.Keeps && e.Since < gap.Before {
				s.LosesUntil = gap.Before
			}
			add(e, s)
		}
	}
	for name, loss := range losses.byPath {
		s := cmp.Or(byPath[name], mountcall.SharedPath{Path: name, Relation: mountcall.OtherName})
		s.Snapshots = loss.count
		s.Snapshot = loss.newest.Name
		byPath[name] = s
	}
	return slices.SortedFunc(maps.Values(byPath), func(a, b mountcall.SharedPath) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.Path, b.Path))
	})
}

func entriesOf(x *index.Index, ino ids.Ino) (entries []namespace.Entry) {
	namespace.EntriesOf(x, ino, func(e namespace.Entry) { entries = append(entries, e) })
	return entries
}

// insideUntil returns until when an entry was within the path, or 0 if it never was.
func (p *plan) insideUntil(e namespace.Entry) hlc.Timestamp {
	return p.inside[entryID{e.Dir, e.Name, e.Since}]
}

// leaves reports whether an entry has ended outside of the path, or exists there.
func (p *plan) leaves(e namespace.Entry) bool { return p.insideUntil(e) < e.Until }

// relation tells how one of a file's entries is related to those within the path.
func (p *plan) relation(e namespace.Entry, all []namespace.Entry) mountcall.Relation {
	movedWithDir := p.insideUntil(e) != 0
	coexists := func(other namespace.Entry) bool { return e.Since < p.insideUntil(other) && other.Since < e.Until }
	if !movedWithDir && slices.ContainsFunc(all, coexists) {
		return mountcall.HardLink
	}
	return mountcall.OtherName
}

// rank orders paths by how much they matter to the user.
func rank(s mountcall.SharedPath) int {
	switch {
	case s.Exists:
		return 0
	case s.Keeps:
		return 1
	}
	return 2
}

// lastPath returns the newest path of a file.
func (p *plan) lastPath(ino ids.Ino) string {
	return p.pathOf(p.lastEntry(ino), map[ids.Ino]namespace.Entry{})
}

// lastEntry returns the newest entry of an inode, which is zero if history has none.
func (p *plan) lastEntry(ino ids.Ino) (last namespace.Entry) {
	for _, e := range entriesOf(p.x, ino) {
		if e.Until > last.Until {
			last = e
		}
	}
	return last
}

// pathOf returns the path of an entry. "?" stands for directories whose history has expired. dirs
// caches the last entry of each directory.
func (p *plan) pathOf(e namespace.Entry, dirs map[ids.Ino]namespace.Entry) string {
	name := e.Name
	for steps := 0; e.Dir != ids.RootIno; steps++ {
		last, known := dirs[e.Dir]
		if !known {
			last = p.lastEntry(e.Dir)
			dirs[e.Dir] = last
		}
		e = last
		if e.Ino == 0 || steps > len(dirs) { // former parents can form a cycle
			return path.Join("?", name)
		}
		name = e.Name + "/" + name
	}
	return name
}
