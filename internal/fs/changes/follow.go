package changes

import (
	"slices"
	"sort"

	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// followed holds the bindings whose changes have been added.
type followed map[command.Entry][]history.Binding

// add adds a binding, and reports whether it is new.
func (f followed) add(n namedFile) bool {
	covers := func(t history.Binding) bool { return t.Since <= n.Since && n.Until <= t.Until }
	if slices.ContainsFunc(f[n.entry()], covers) {
		return false
	}
	f[n.entry()] = append(f[n.entry()], n.Binding)
	return true
}

// followAll follows each of the files that have had a path, newest first. One usually leads to the next,
// but not after "rm f; mv g f", where it leads to g.
func (s *changeFinder) followAll(files []namedFile) error {
	seen := followed{}
	for _, n := range files {
		if n.Until > s.after && seen.add(n) {
			if err := s.follow(n, seen); err != nil {
				return err
			}
		}
	}
	return nil
}

// follow adds the changes to a file that is not a directory, from a binding of its path
// backward. At the beginning of a binding it continues with:
//
//   - the previous file of that name, if this one replaced it, as editors do;
//   - otherwise the previous name of this file, if it was renamed;
//   - otherwise the previous file of that name, which had been removed.
func (s *changeFinder) follow(n namedFile, seen followed) error {
	if n.Until <= s.until {
		s.add(s.end(n))
	}
	for {
		filled, err := s.addVersions(n)
		if err != nil {
			return err
		}
		s.addMoves(n, n.Dir)
		begin := s.beginning(n, filled)
		previous, found := s.previous(n)
		continued := found && previous.Ino != n.Ino && s.ended(previous) >= n.Since
		if !continued {
			if source, renamed := s.renamedFrom(n); renamed {
				previous = source
				found = true
				continued = true
			}
		}
		if found && !continued {
			end := s.end(previous)
			// An editor may move the old file aside before it creates the new one.
			saved := end.new.at != 0 && n.Since-end.time < sameSave && previous.Ino != n.Ino
			continued = saved && begin.time <= s.until
			if !continued {
				s.add(end)
			}
		}
		if continued {
			begin.old = s.last(previous)
		}
		s.add(begin)
		if !found || !seen.add(previous) || n.Since <= s.after {
			return s.c.Ctx.Err()
		}
		n = previous
	}
}

// addMoves adds a change for each rename of dir, or of a directory above it, during a binding.
func (s *changeFinder) addMoves(n namedFile, dir ids.Ino) {
	for _, time := range s.paths.moves(dir, max(n.Since, s.after), min(n.Until, s.until+1), 0) {
		before, _ := s.retained.Resolve(time - 1)
		at := s.retained.First(time)
		if before < n.Since || at >= n.Until {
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

// previous returns the last file other than a directory that had the path of n before n.
func (s *changeFinder) previous(n namedFile) (namedFile, bool) {
	var path []namespace.PathStep
	for _, at := range []hlc.Timestamp{s.first(n).at, s.last(n).at} { // a restored tree gets its name late
		then, err := s.c.Reads.NamespaceAt(s.c.Ctx, at)
		if err != nil {
			return namedFile{}, false
		}
		if path, err = namespace.Path(then, s.c.Root, n.Dir); err != nil {
			return namedFile{}, false
		}
		if !slices.ContainsFunc(path, func(step namespace.PathStep) bool { return command.IsStaging(step.Name) }) {
			break
		}
	}
	files := s.filesAt(path, n.name)
	if i := sort.Search(len(files), func(i int) bool { return files[i].Until <= n.Since }); i < len(files) {
		return namedFile{files[i], n.name}, true
	}
	return namedFile{}, false
}

// pathFiles is what has had one path, except for directories, newest first.
type pathFiles struct {
	dir   []namespace.PathStep
	name  string
	files []history.Binding
}

// filesAt returns the files of a path. It keeps the last result, because each save by rename adds a file to the
// same path, and follow asks again for each.
func (s *changeFinder) filesAt(dir []namespace.PathStep, name string) []history.Binding {
	if s.lastPath.name != name || !slices.Equal(s.lastPath.dir, dir) {
		all := s.c.History.BindingsIn(s.c.Ctx, s.retained, s.c.History.Occupants(s.c.Ctx, s.retained, dir), name)
		isDir := func(t history.Binding) bool { return t.Type == namespace.Directory }
		s.lastPath = pathFiles{dir, name, slices.DeleteFunc(all, isDir)}
	}
	return s.lastPath.files
}

// renamedFrom returns the binding that ended when n began, if n began with a rename.
func (s *changeFinder) renamedFrom(n namedFile) (namedFile, bool) {
	before, ok := s.retained.Resolve(n.Since - 1)
	if !ok {
		return namedFile{}, false
	}
	if source, ok := s.otherName(n.entry(), s.first(n).at, before); ok && !command.IsStaging(source.Name) {
		for _, t := range s.c.History.Bindings(s.c.Ctx, s.retained, source.Dir, source.Name) {
			if t.Since <= before {
				t.Until = min(t.Until, before+1)
				return namedFile{t, source.Name}, true
			}
		}
	}
	return namedFile{}, false
}

// otherName returns the name at the timestamp there of a file that is e at the timestamp here, if
// the file was renamed in between.
func (s *changeFinder) otherName(e command.Entry, here, there hlc.Timestamp) (command.Entry, bool) {
	near, err := s.c.Reads.NamespaceAt(s.c.Ctx, here)
	far, err2 := s.c.Reads.NamespaceAt(s.c.Ctx, there)
	if err != nil || err2 != nil {
		return e, false
	}
	own, _ := namespace.Stat(near, e.Ino)
	other, err := namespace.Stat(far, e.Ino)
	if err != nil || other.Nlink < own.Nlink {
		return e, false
	}
	if ino, _, _ := namespace.Lookup(far, e.Dir, e.Name); ino == e.Ino {
		return e, true // a directory above it was renamed
	}
	kept := map[command.Entry]bool{} // the other hard links
	namespace.Links(near, e.Ino, func(dir ids.Ino, name string) bool {
		kept[command.Entry{Dir: dir, Name: name}] = true
		return true
	})
	found := false
	namespace.Links(far, e.Ino, func(dir ids.Ino, name string) bool {
		found = !kept[command.Entry{Dir: dir, Name: name}]
		if found {
			e.Dir = dir
			e.Name = name
		}
		return !found
	})
	return e, found
}
