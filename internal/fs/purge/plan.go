package purge

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"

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
	files  map[ids.Ino]stay
	inside map[entryID]hlc.Timestamp // entries of those files, and until when each was within the path
	walked map[ids.Ino]hlc.Timestamp // directories, and until when each was
}

// A stay is the time from a file's first arrival at the path to its last departure.
type stay struct{ since, until hlc.Timestamp }

type entryID struct {
	dir   ids.Ino
	name  string
	since hlc.Timestamp
}

// planPath finds the files that have had a clean path from the root. It also returns the directories that
// have had it, and until when.
func planPath(x *index.Index, relative string) (*plan, map[ids.Ino]hlc.Timestamp) {
	p := &plan{
		x: x, files: map[ids.Ino]stay{}, inside: map[entryID]hlc.Timestamp{}, walked: map[ids.Ino]hlc.Timestamp{},
	}
	dirs := map[ids.Ino]hlc.Timestamp{ids.RootIno: hlc.Latest}
	if relative != "." {
		names := strings.Split(relative, "/")
		for i, name := range names {
			dirs = p.descend(dirs, name, i == len(names)-1)
		}
	}
	return p, dirs
}

// addTrees adds the files that have been below the directories from planPath (PG1).
func (p *plan) addTrees(dirs map[ids.Ino]hlc.Timestamp) {
	for len(dirs) > 0 {
		maps.DeleteFunc(dirs, func(dir ids.Ino, until hlc.Timestamp) bool { return until <= p.walked[dir] })
		maps.Copy(p.walked, dirs)
		dirs = p.descend(dirs, "", true)
	}
}

// descend visits the entries with a name, or all if it is empty, that each of dirs had before its
// timestamp. It returns the subdirectories in the same form, and adds the files if asked to.
func (p *plan) descend(dirs map[ids.Ino]hlc.Timestamp, name string, addFiles bool) map[ids.Ino]hlc.Timestamp {
	subdirs := map[ids.Ino]hlc.Timestamp{}
	for dir, left := range dirs {
		namespace.Entries(p.x, dir, name, func(e namespace.Entry, t namespace.Type) {
			switch until := min(e.Until, left); {
			case e.Since >= until:
			case t == namespace.Directory:
				subdirs[e.Ino] = max(subdirs[e.Ino], until)
			case t == namespace.Regular && addFiles:
				s := p.files[e.Ino]
				id := entryID{e.Dir, e.Name, e.Since}
				p.files[e.Ino] = stay{min(cmp.Or(s.since, e.Since), e.Since), max(s.until, until)}
				p.inside[id] = max(p.inside[id], until)
			}
		})
	}
	return subdirs
}

// purged returns the files in ascending order.
func (p *plan) purged() (files []retain.PurgedFile) {
	for _, ino := range slices.Sorted(maps.Keys(p.files)) {
		files = append(files, retain.PurgedFile{Ino: ino, Before: p.files[ino].until})
	}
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
// the last names of its directories. extended is the result of Service.free.
func (p *plan) shared(copies map[ids.Ino]bool, extended map[ids.Ino]hlc.Gap) []mountcall.SharedPath {
	dirs := map[ids.Ino]namespace.Entry{}
	var entries []namespace.Entry
	inos := slices.AppendSeq(slices.Collect(maps.Keys(p.files)), maps.Keys(copies))
	slices.Sort(inos)
	for _, ino := range slices.Compact(inos) {
		namespace.EntriesOf(p.x, ino, func(e namespace.Entry) {
			_, planned := p.files[ino]
			if copies[ino] || planned && p.inside[entryID{e.Dir, e.Name, e.Since}] < e.Until {
				entries = append(entries, e)
			}
		})
	}
	survives := map[ids.Ino]bool{}
	for _, e := range entries {
		survives[e.Ino] = survives[e.Ino] || e.Until == hlc.Latest
	}
	snapshots := p.snapshotsByDir()
	byPath := map[string]mountcall.SharedPath{}
	for _, e := range entries {
		s := mountcall.SharedPath{Path: p.pathOf(e, dirs), Exists: e.Until == hlc.Latest}
		s.Relation = mountcall.Copy
		s.Keeps = true
		if stay, planned := p.files[e.Ino]; planned {
			s.Relation = mountcall.OtherName
			s.Keeps = s.Exists || survives[e.Ino] && e.Until > stay.until
			if gap, ok := extended[e.Ino]; ok && s.Keeps && e.Since < gap.Before {
				s.LosesUntil = gap.Before
			}
			_, moved := p.inside[entryID{e.Dir, e.Name, e.Since}] // with its directory
			if !moved && e.Since < stay.until && e.Until > stay.since {
				s.Relation = mountcall.HardLink
			}
			if survives[e.Ino] {
				e.Until = min(e.Until, stay.until)
			}
			s.Snapshots, s.Snapshot = p.countSnapshots(e, snapshots, dirs)
		}
		if old, ok := byPath[s.Path]; ok {
			if rank(s) >= rank(old) {
				s, old = old, s
			}
			s.Snapshots += old.Snapshots
			s.Snapshot = cmp.Or(s.Snapshot, old.Snapshot)
		}
		byPath[s.Path] = s
	}
	return slices.SortedFunc(maps.Values(byPath), func(a, b mountcall.SharedPath) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.Path, b.Path))
	})
}

// A snapshot is the name and the hold of one.
type snapshot struct {
	name string
	retain.Hold
}

func (p *plan) snapshotsByDir() map[ids.Ino][]snapshot {
	names := p.x.At(ids.Namespace, hlc.Latest)
	snapshots := map[ids.Ino][]snapshot{}
	for _, s := range retain.AllSnapshots(names) {
		hold, _ := retain.HoldAt(names, s.At)
		snapshots[s.Dir] = append(snapshots[s.Dir], snapshot{s.Name, hold})
	}
	return snapshots
}

// countSnapshots returns the number of snapshots that show the contents of an entry, and the name of the newest.
// snapshots is by directory, and dirs is as pathOf has left it for the entry.
func (p *plan) countSnapshots(
	e namespace.Entry, snapshots map[ids.Ino][]snapshot, dirs map[ids.Ino]namespace.Entry,
) (count int, name string) {
	rules := retain.RulesOf(p.x.At(ids.Namespace, hlc.Latest))
	wasPurged := rules.Purged(e.Ino, e.Since) // which spares most files a lookup for each snapshot
	var newest hlc.Timestamp
	visited := map[ids.Ino]bool{} // the last entries of directories can form a cycle
	for dir := e.Dir; !visited[dir]; dir = dirs[dir].Dir {
		visited[dir] = true
		for _, s := range snapshots[dir] {
			if s.At < e.Since || s.At >= e.Until || !rules.InSnapshot(s.Hold, e.Ino) || wasPurged && rules.Purged(e.Ino, s.At) {
				continue
			}
			count++
			if s.At > newest {
				newest = s.At
				name = s.name
			}
		}
	}
	return count, name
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
	var last namespace.Entry
	namespace.EntriesOf(p.x, ino, func(e namespace.Entry) {
		if e.Until > last.Until {
			last = e
		}
	})
	return p.pathOf(last, map[ids.Ino]namespace.Entry{})
}

// pathOf returns the path of an entry. "?" stands for directories whose history has expired. dirs
// caches the last entry of each directory.
func (p *plan) pathOf(e namespace.Entry, dirs map[ids.Ino]namespace.Entry) string {
	name := e.Name
	for steps := 0; e.Dir != ids.RootIno; steps++ {
		last, known := dirs[e.Dir]
		if !known {
			namespace.EntriesOf(p.x, e.Dir, func(other namespace.Entry) {
				if other.Until > last.Until {
					last = other
				}
			})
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
