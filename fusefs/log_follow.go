package fusefs

import (
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// follow adds the changes to a file that is not a directory, from the newest binding of its path
// backward. At the beginning of a binding it continues with:
//
//   - the previous file of that name, if this one replaced it, as editors do;
//   - otherwise the previous name of this file, if it was renamed;
//   - otherwise the previous file of that name, which had been removed.
func (s *changeFinder) follow(n namedFile) error {
	if n.until <= s.until {
		s.add(s.end(n))
	}
	for {
		filled, err := s.addVersions(n)
		if err != nil {
			return err
		}
		s.addMoves(n, n.dir)
		begin := s.beginning(n, filled)
		previous, found := s.previous(n)
		continued := found && previous.ino != n.ino && s.ended(previous) >= n.since
		if !continued {
			if source, renamed := s.renamedFrom(n); renamed {
				previous, found, continued = source, true, true
			}
		}
		if found && !continued {
			end := s.end(previous)
			// An editor may move the old file aside before it creates the new one.
			if continued = end.new.at != 0 && n.since-end.time < sameSave && previous.ino != n.ino; !continued {
				s.add(end)
			}
		}
		if continued {
			begin.old = s.last(previous)
		}
		s.add(begin)
		if !found || n.since <= s.after {
			return s.c.ctx.Err()
		}
		n = previous
	}
}

// addMoves adds a change for each rename of dir, or of a directory above it, during a binding.
func (s *changeFinder) addMoves(n namedFile, dir ids.Ino) {
	for _, time := range s.paths.moves(dir, max(n.since, s.after), min(n.until, s.until+1), 0) {
		before, _ := s.retained.Resolve(time - 1)
		at := s.retained.First(time)
		if before < n.since || at >= n.until {
			continue
		}
		a, _ := s.paths.pathOf(n.entry(), before)
		if b, _ := s.paths.pathOf(n.entry(), at); a != b && a != "" && b != "" {
			s.add(logChange{time: time, old: entryAt{n.entry(), before}, new: entryAt{n.entry(), at}})
		}
	}
}

// end returns the removal or rename that ended a binding.
func (s *changeFinder) end(n namedFile) logChange {
	end := logChange{time: s.ended(n), old: s.last(n)}
	if target, ok := s.otherName(n.entry(), end.old.at, end.time); ok {
		end.new = entryAt{target, end.time}
	}
	return end
}

// previous returns the binding that the path of n had before n, unless that was a directory.
func (s *changeFinder) previous(n namedFile) (namedFile, bool) {
	var path []namespace.PathStep
	for _, at := range []hlc.Timestamp{s.first(n).at, s.last(n).at} { // a restored tree gets its name late
		then, err := s.f.reads.NamespaceAt(s.c.ctx, at)
		if err != nil {
			return namedFile{}, false
		}
		if path, err = namespace.Path(then, s.f.nodes.root, n.dir); err != nil {
			return namedFile{}, false
		}
		if !slices.ContainsFunc(path, func(step namespace.PathStep) bool { return isStaging(step.Name) }) {
			break
		}
	}
	for _, t := range s.f.history.bindingsIn(s.retained, s.f.history.lineage(s.retained, path), n.name) {
		if t.until <= n.since {
			return namedFile{t, n.name}, t.typ != namespace.Directory
		}
	}
	return namedFile{}, false
}

// renamedFrom returns the binding that ended when n began, if n began with a rename.
func (s *changeFinder) renamedFrom(n namedFile) (namedFile, bool) {
	before, ok := s.retained.Resolve(n.since - 1)
	if !ok {
		return namedFile{}, false
	}
	if source, ok := s.otherName(n.entry(), s.first(n).at, before); ok && !isStaging(source.name) {
		for _, t := range s.f.history.bindings(s.retained, source.dir, source.name) {
			if t.since <= before {
				t.until = min(t.until, before+1)
				return namedFile{t, source.name}, true
			}
		}
	}
	return namedFile{}, false
}

// otherName returns the name at the timestamp there of a file that is e at the timestamp here, if
// the file was renamed in between.
func (s *changeFinder) otherName(e pathEntry, here, there hlc.Timestamp) (pathEntry, bool) {
	near, err := s.f.reads.NamespaceAt(s.c.ctx, here)
	far, err2 := s.f.reads.NamespaceAt(s.c.ctx, there)
	if err != nil || err2 != nil {
		return e, false
	}
	own, _ := namespace.Stat(near, e.ino)
	other, err := namespace.Stat(far, e.ino)
	if err != nil || other.Nlink < own.Nlink {
		return e, false
	}
	if ino, _, _ := namespace.Lookup(far, e.dir, e.name); ino == e.ino {
		return e, true // a directory above it was renamed
	}
	kept := map[entryKey]bool{} // the other hard links
	namespace.Links(near, e.ino, func(dir ids.Ino, name string) bool {
		kept[entryKey{dir, name}] = true
		return true
	})
	found := false
	namespace.Links(far, e.ino, func(dir ids.Ino, name string) bool {
		if found = !kept[entryKey{dir, name}]; found {
			e.dir, e.name = dir, name
		}
		return !found
	})
	return e, found
}
