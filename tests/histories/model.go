package histories

import (
	"maps"
	"math"
	"path"
	"slices"
	"strings"
	"time"

	"dfs/internal/leaf/hlc"
)

// Dirs are the directories of a history, each after its parent.
var Dirs = []string{"a", "a/sub", "b", "c"}

// within reports whether a path is at or below another.
func within(p, top string) bool { return top == "." || p == top || strings.HasPrefix(p, top+"/") }

// A file is an inode.
type file struct {
	ino      uint64
	paths    []string // all that the file has had
	outlived bool     // it has been open without a name
	// A purge may have taken the versions at the moments before mayLose, and has taken those before lost.
	mayLose, lost int
	// purgedAt has the further moments at which the file had no name outside of a path that was then purged.
	purgedAt map[int]bool
	// The plan of a purge has said that the file loses its undated history up to here, except for snapshots.
	losesUntil hlc.Timestamp
}

// everything is the file.lost of a file that has lost all of its contents.
const everything = math.MaxInt

// A moment is the state after a step.
type moment struct {
	at    hlc.Timestamp
	names map[string]*file
	data  map[*file]contents // also of the files that are open and have no name

	placed   map[*file]contents // the pieces that the step has put into each file, or has tried to
	restores bool               // the step is a restore, which may move a file before it rewrites the file
	writes   int                // the number of runs of cells in placed
	troubled bool               // the step has met a fault or a refusal
	undated  bool               // the step has begun in the data format of release 0.2.0
}

// next returns the state in which the following step begins.
func (m *moment) next() *moment {
	return &moment{names: maps.Clone(m.names), data: maps.Clone(m.data), placed: map[*file]contents{}}
}

func (m *moment) paths() []string { return slices.Sorted(maps.Keys(m.names)) }

func (m *moment) contentsAt(p string) contents { return m.data[m.names[p]] }

// has reports whether a file has a name at or below a path.
func (m *moment) has(f *file, top string) bool {
	return slices.ContainsFunc(f.paths, func(p string) bool { return m.names[p] == f && within(p, top) })
}

// hasOnly reports whether a file has names, and all of them at or below a path.
func (m *moment) hasOnly(f *file, top string) bool {
	isOutside := func(p string) bool { return m.names[p] == f && !within(p, top) }
	return m.has(f, top) && !slices.ContainsFunc(f.paths, isOutside)
}

type snapshot struct {
	dir, name string
	moment    int // the one whose state it shows
}

// A model is the history so far.
type model struct {
	policy    time.Duration // for how long the cluster retains every moment; it retains no others
	files     []*file
	moments   []*moment
	snapshots []snapshot
	rules     map[string]time.Duration
	shortest  map[string]time.Duration // the least that a rule or a budget of each directory has ever kept
	quotas    map[string]Quota
}

func (m *model) last() *moment { return m.moments[len(m.moments)-1] }

// hasBudget reports whether a quota over a directory has a history budget that a run can reach.
func (m *model) hasBudget(dir string) bool {
	for top, q := range m.quotas {
		if within(dir, top) && q.History != 0 {
			return true
		}
	}
	return false
}

// leastKeep returns for how long the cluster must keep the replaced versions of a file.
func (m *model) leastKeep(f *file) time.Duration {
	keep := m.policy
	for dir, shortest := range m.shortest {
		if slices.ContainsFunc(f.paths, func(p string) bool { return within(p, dir) }) {
			keep = min(keep, shortest)
		}
	}
	return keep
}

// mostKeep returns for how long the cluster may keep the replaced versions of a file. That is the most
// generous rule of all places where the file has been.
func (m *model) mostKeep(f *file) (keep time.Duration) {
	if len(f.paths) == 0 {
		return m.policy
	}
	for _, p := range f.paths {
		keep = max(keep, m.ruleOf(path.Dir(p)))
	}
	return min(keep, m.policy)
}

func (m *model) ruleOf(dir string) time.Duration {
	for ; dir != "."; dir = path.Dir(dir) {
		if keep, ok := m.rules[dir]; ok {
			return keep
		}
	}
	return Forever
}

// mustRetain reports whether no policy, rule or budget can have discarded a file at moment i by now.
func (m *model) mustRetain(f *file, i int, now hlc.Timestamp) bool {
	return time.Duration(now-m.moments[i].at) < m.leastKeep(f) && m.leastKeep(f) > 0
}

// inSnapshot reports whether a snapshot shows a file, with a name at or below top, as it was at moment i.
func (m *model) inSnapshot(f *file, i int, top string) bool {
	return slices.ContainsFunc(m.snapshots, func(s snapshot) bool {
		return s.moment == i && slices.ContainsFunc(f.paths, func(p string) bool {
			return m.moments[i].names[p] == f && within(p, s.dir) && within(p, top)
		})
	})
}

// purge notes that a path, at which no file is left, has been purged by now. It returns the cells that
// no disk may keep.
//
// A file without a name loses everything. Any other file loses its versions up to its departure from
// the path. If history no longer retains that stay, the file may keep what it has had under other names. But
// what it has had only at the path must go, unless the purge admits that it may be incomplete.
func (m *model) purge(top string, now hlc.Timestamp, result PurgeResult) (erased map[cell]bool) {
	erased = map[cell]bool{}
	for _, f := range m.files {
		mayLose := 0
		lost := 0
		for i, moment := range m.moments {
			if moment.has(f, top) {
				mayLose = i + 1
				if m.mustRetain(f, i, now) || m.inSnapshot(f, i, top) {
					lost = i + 1
				}
			} else if moment.restores && lost == i && moment.has(f, ".") {
				lost = max(0, i-1) // the last version at the path may have been seen elsewhere too
			}
		}
		if mayLose > 0 && !m.last().has(f, ".") {
			mayLose = everything
			wasElsewhere := slices.ContainsFunc(f.paths, func(p string) bool { return !within(p, top) })
			if lost > 0 || !wasElsewhere && !f.outlived && !result.Incomplete {
				lost = everything
			}
		}
		if mayLose > 0 && m.hasUndated(f) {
			f.losesUntil = max(f.losesUntil, result.LosesUntil)
		}
		f.mayLose = max(f.mayLose, mayLose)
		f.lost = max(f.lost, lost)
		if !result.Incomplete && !m.hasUndated(f) {
			m.purgeStays(f, top)
		}
	}
	m.eachVersion(func(v version) {
		for _, p := range v.pieces {
			if m.isPurged(v) {
				erased[p.cell] = true
			}
		}
	})
	m.eachVersion(func(v version) {
		for _, p := range v.pieces {
			if !m.isPurged(v) {
				delete(erased, p.cell)
			}
		}
	})
	return erased
}

// purgeStays fills in f.purgedAt. A removed file stays where it had its last name.
func (m *model) purgeStays(f *file, top string) {
	inside := false
	for i, moment := range m.moments {
		if moment.has(f, ".") {
			inside = moment.hasOnly(f, top)
		}
		if inside {
			f.purgedAt[i] = true
		}
	}
}

// isPurged reports whether a purge has taken a version.
func (m *model) isPurged(v version) bool {
	f := v.file
	if v.moment < f.lost {
		return true
	}
	isElsewhere := func(i int) bool { return !f.purgedAt[i] && m.moments[i].has(f, ".") }
	isRestored := m.end(v) != nil && m.end(v).restores
	return f.purgedAt[v.moment] && !isRestored && !(v.passing && isElsewhere(v.moment-1))
}

// A version is what a file has had at a moment, or on its way to that moment.
type version struct {
	file    *file
	moment  int
	passing bool // the pieces are moment.placed
	pieces  contents
}

// eachVersion calls fn for all versions, the oldest first.
func (m *model) eachVersion(fn func(version)) {
	for i, moment := range m.moments {
		for _, f := range m.files {
			if pieces := moment.placed[f]; len(pieces) > 0 {
				fn(version{f, i, true, pieces})
			}
			if pieces := moment.data[f]; len(pieces) > 0 {
				fn(version{f, i, false, pieces})
			}
		}
	}
}

// isCurrent reports whether v is the present contents of a file that has a name.
func (m *model) isCurrent(v version) bool {
	return !v.passing && v.moment == len(m.moments)-1 && m.last().has(v.file, ".")
}

// end returns the first moment after a version, or nil.
func (m *model) end(v version) *moment {
	switch {
	case v.passing:
		return m.moments[v.moment]
	case v.moment+1 < len(m.moments):
		return m.moments[v.moment+1]
	}
	return nil
}

// mayRetain reports whether the cluster may still have a version for the moments after now.
func (m *model) mayRetain(v version, now hlc.Timestamp) bool {
	keep := m.mostKeep(v.file)
	return m.end(v) == nil || keep == Forever || time.Duration(now-m.end(v).at) < keep
}

// isUndated reports whether a version has ended in the data format of release 0.2.0. That format does not record
// when a file stopped using its bytes, so they count as used until they are deleted.
func (m *model) isUndated(v version) bool { return m.end(v) != nil && m.end(v).undated }

// hasUndated reports whether a file has existed in that format.
func (m *model) hasUndated(f *file) bool {
	return slices.ContainsFunc(m.moments, func(at *moment) bool { return at.undated && at.has(f, ".") })
}

// mayRefusePurge reports whether a snapshot stands in the way of the purge of a path. That takes a file with
// undated history that has left the path for the snapshot.
func (m *model) mayRefusePurge(top string) bool {
	for _, f := range m.files {
		arrived := slices.IndexFunc(m.moments, func(at *moment) bool { return at.has(f, top) })
		for i := arrived + 1; arrived >= 0 && i < len(m.moments); i++ {
			if m.hasUndated(f) && m.inSnapshot(f, i, ".") && !m.moments[i].has(f, top) {
				return true
			}
		}
	}
	return false
}

// mayBeInSnapshot reports whether a snapshot may hold a version.
func (m *model) mayBeInSnapshot(v version) bool {
	if m.isUndated(v) {
		return slices.ContainsFunc(m.snapshots, func(s snapshot) bool { return s.moment >= v.moment })
	}
	return !v.passing && m.inSnapshot(v.file, v.moment, ".")
}

// An amount is a set of pieces.
type amount struct {
	cells  map[cell]bool
	pieces map[piece]bool
}

func newAmount() *amount {
	return &amount{cells: map[cell]bool{}, pieces: map[piece]bool{}}
}

func (a *amount) add(c contents) {
	for _, p := range c {
		if p.serial != 0 {
			a.pieces[p] = true
		}
		if p.cell != 0 {
			a.cells[p.cell] = true
		}
	}
}

// sharedBytes returns the size of a without b, if all copies share their bytes.
func (a *amount) sharedBytes(b *amount) int64 { return cellSize * countMissing(a.cells, b.cells) }

// copiedBytes returns the size of a without b, if no copies share their bytes.
func (a *amount) copiedBytes(b *amount) int64 { return cellSize * countMissing(a.pieces, b.pieces) }

// countMissing returns how many keys of a are not in b.
func countMissing[K comparable](a, b map[K]bool) (count int64) {
	for k := range a {
		if !b[k] {
			count++
		}
	}
	return count
}
