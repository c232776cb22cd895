package ui

import (
	"cmp"
	"path"
	"slices"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/hlc"
)

const (
	pause     = hlc.Timestamp(time.Second) // without an event of its author, which ends a burst
	longPause = 10 * pause                 // after which not even the same work counts as continued
	// A file is busy if a burst overwrites it busyWrites times, or has busyEvents of any kind for it.
	// The second is higher because one git command takes and drops the same lock file several times.
	busyWrites, busyEvents = 3, 20
	// So is a file that is written for this long, and a directory whose entries change for this long.
	busySpan = 3 * pause
)

// changesets puts each of the events, which are oldest first, into one changeset. The changeset that
// ended last comes first.
//
// History records the user and the machine of an event but not the process, so this is an estimate.
// It decides only how the log is displayed.
func changesets(events changeset) (all []changeset) {
	for _, own := range groupBy(events, authorOf) {
		all = append(all, joinContinued(separate(own, busyFiles, busyDirectories, deletion))...)
	}
	slices.SortStableFunc(all, newestFirst)
	return all
}

// A rule picks the events of a burst that come from another program than the rest. Either may be empty.
type rule func(burst changeset) (picked, rest changeset)

// separate splits the events of one author into bursts, and applies the rules to each in turn. What a
// rule leaves is split again, because a program that never pauses hides the pauses of the others.
func separate(events changeset, rules ...rule) (sets []changeset) {
	if len(rules) == 0 {
		return events.bursts()
	}
	for _, burst := range events.bursts() {
		picked, rest := rules[0](burst)
		sets = append(sets, picked.bursts()...)
		sets = append(sets, separate(rest, rules[1:]...)...)
	}
	return sets
}

// busyFiles picks the changes to files such as logs and databases, but not the removal that ends them.
// A temporary file counts as the one that it is renamed to.
func busyFiles(burst changeset) (picked, rest changeset) {
	renamedTo := map[string]string{}
	for _, e := range burst {
		if e.Action == mountcall.Renamed {
			renamedTo[e.Old.Path] = e.New.Path
		}
	}
	fileOf := func(e mountcall.Event) string { return cmp.Or(renamedTo[pathOf(e)], pathOf(e)) }
	return burst.pickRuns(fileOf, func(run changeset) changeset {
		switch writes, _ := run.partition(isOverwrite); {
		case len(writes) >= busyWrites || slices.ContainsFunc(writes, isLongWrite):
			return run.between(run.first(), writes.last())
		case len(run) >= busyEvents:
			return run
		}
		return nil
	})
}

// busyDirectories picks the changes in directories such as a spool, which went on while changes elsewhere
// came and went. A command that works its way through a tree leaves no such pauses elsewhere.
func busyDirectories(burst changeset) (picked, rest changeset) {
	dirOf := func(e mountcall.Event) string {
		if isDir(e) && isRemoval(e) {
			return pathOf(e) // it belongs with the removals of its entries
		}
		return path.Dir(pathOf(e))
	}
	picked, rest = burst.pickRuns(dirOf, func(run changeset) changeset {
		if run.last()-run.first() < busySpan || run.all(isRemoval) {
			return nil
		}
		return run
	})
	for _, run := range picked.bursts() {
		for _, other := range rest.between(run.first(), run.last()).bursts() {
			if other.first() > run.first()+pause {
				return picked, rest
			}
		}
	}
	return nil, burst
}

// deletion picks the removals, unless other files then took their place, as in a checkout. The removal of
// a temporary file stays with the work that it belongs to.
func deletion(burst changeset) (picked, rest changeset) {
	removed, arrived := map[string]bool{}, map[string]bool{}
	for _, e := range burst {
		removed[pathOf(e)] = isRemoval(e)
	}
	picked, rest = burst.partition(func(e mountcall.Event) bool {
		name := pathOf(e)
		if e.Action == mountcall.Added || e.Action == mountcall.Renamed {
			arrived[name] = true
		}
		temporary := arrived[name] && !isDir(e) && !removed[path.Dir(name)]
		return isRemoval(e) && !temporary
	})
	if len(picked) == 0 {
		return nil, burst
	}
	root := picked.root()
	for _, e := range rest.between(picked.first(), burst.last()) {
		if !isOverwrite(e) && within(pathOf(e), root) {
			return nil, burst
		}
	}
	return picked, rest
}

// joinContinued joins the changesets of one author that a pause has split: those that only write to the
// same file, and the removal of a directory and of what was in it.
func joinContinued(sets []changeset) (joined []changeset) {
	slices.SortStableFunc(sets, newestFirst)
	writes, removals := map[string]int{}, map[string]int{} // by path, the index in joined of the next one
	for _, set := range sets {
		root, final := set.root(), set[len(set)-1]
		var next map[string]int
		switch {
		case set.all(isRemoval):
			next = removals
		case set.all(isOverwrite):
			next = writes
		default:
			delete(removals, root) // earlier removals were from another directory of this name
		}
		i, found := next[root]
		for dir := root; !found && dir != "."; dir = path.Dir(dir) {
			i, found = next[dir]
		}
		if !found || joined[i].last()-set.last() > longPause { // joined is newest first until the end
			i, joined = len(joined), append(joined, nil)
		}
		if next != nil && pathOf(final) == root && (isOverwrite(final) || isDir(final)) {
			next[root] = i
		}
		slices.Reverse(set)
		joined[i] = append(joined[i], set...)
	}
	for _, set := range joined {
		slices.Reverse(set)
	}
	return joined
}

func newestFirst(a, b changeset) int { return cmp.Compare(b.last(), a.last()) }
