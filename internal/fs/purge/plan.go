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
	files  map[ids.Ino]hlc.Timestamp // files, and when each has last left the path
	inside map[entryID]hlc.Timestamp // entries of those files, and until when each was within the path
	walked map[ids.Ino]hlc.Timestamp // directories, and until when each was

	// See strays.go.
	parents    map[ids.Ino]hlc.Timestamp // the directories that have had the path's last name, as in walked
	metHorizon bool                      // a directory on the way has lost a part of its history
	strays     map[ids.Ino]bool          // the closed ones, and whether history retains each
	open       int                       // the number of strays that may be open, and stay
}

// names returns the newest state of the namespace.
func (p *plan) names() index.Reader { return p.x.At(ids.Namespace, hlc.Latest) }

type entryID struct {
	dir   ids.Ino
	name  string
	since hlc.Timestamp
}

// planPath finds the files that have had a clean path from the root. It also returns the directories that
// have had it, and until when.
func planPath(x *index.Index, relative string) (*plan, map[ids.Ino]hlc.Timestamp) {
	p := &plan{
		x: x, files: map[ids.Ino]hlc.Timestamp{}, inside: map[entryID]hlc.Timestamp{},
		walked: map[ids.Ino]hlc.Timestamp{}, strays: map[ids.Ino]bool{},
	}
	dirs := map[ids.Ino]hlc.Timestamp{ids.RootIno: hlc.Latest}
	if relative != "." {
		names := strings.Split(relative, "/")
		for i, name := range names {
			p.parents = dirs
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
				id := entryID{e.Dir, e.Name, e.Since}
				p.files[e.Ino] = max(p.files[e.Ino], until)
				p.inside[id] = max(p.inside[id], until)
			}
		})
		p.metHorizon = p.metHorizon || retain.HorizonOf(p.names(), dir).Before != 0
	}
	return subdirs
}

// purged returns the files in ascending order.
func (p *plan) purged() (files []retain.PurgedFile) {
	for ino, left := range p.files {
		files = append(files, retain.PurgedFile{Ino: ino, Before: left})
	}
	for ino := range p.strays {
		files = append(files, retain.PurgedFile{Ino: ino}) // a deleted file loses all of its contents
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

// A visit is the time for which an entry was within the path.
type visit struct{ since, until hlc.Timestamp }

// shared returns the other paths of the plan's files, and the paths of copies. Each path goes through
// the last names of its directories. extended is the result of Service.free.
func (p *plan) shared(copies map[ids.Ino]bool, extended map[ids.Ino]hlc.Gap) []mountcall.SharedPath {
	dirs := map[ids.Ino]namespace.Entry{}
	var entries []namespace.Entry
	inos := slices.AppendSeq(slices.Collect(maps.Keys(p.files)), maps.Keys(copies))
	slices.Sort(inos)
	visits := map[ids.Ino][]visit{} // of the files that have entries
	for _, ino := range slices.Compact(inos) {
		var within []visit
		count := len(entries)
		namespace.EntriesOf(p.x, ino, func(e namespace.Entry) {
			until := p.inside[entryID{e.Dir, e.Name, e.Since}]
			if until != 0 {
				within = append(within, visit{e.Since, until})
			}
			if copies[ino] || p.files[ino] != 0 && until < e.Until {
				entries = append(entries, e)
			}
		})
		if len(entries) > count {
			visits[ino] = within
		}
	}
	survives := map[ids.Ino]bool{}
	for _, e := range entries {
		survives[e.Ino] = survives[e.Ino] || e.Until == hlc.Latest
	}
	snapshots := newSnapshotFinder(p.x)
	byPath := map[string]mountcall.SharedPath{}
	for _, e := range entries {
		s := mountcall.SharedPath{Path: p.pathOf(e, dirs), Exists: e.Until == hlc.Latest}
		s.Relation = mountcall.Copy
		s.Keeps = true
		if left, planned := p.files[e.Ino]; planned {
			s.Relation = mountcall.OtherName
			s.Keeps = s.Exists || survives[e.Ino] && e.Until > left
			if gap, ok := extended[e.Ino]; ok && s.Keeps && e.Since < gap.Before {
				s.LosesUntil = gap.Before
			}
			_, moved := p.inside[entryID{e.Dir, e.Name, e.Since}] // with its directory
			overlaps := func(v visit) bool { return e.Since < v.until && v.since < e.Until }
			if !moved && slices.ContainsFunc(visits[e.Ino], overlaps) {
				s.Relation = mountcall.HardLink
			}
			if survives[e.Ino] {
				e.Until = min(e.Until, left)
			}
			s.Snapshots, s.Snapshot = snapshots.count(e)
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
