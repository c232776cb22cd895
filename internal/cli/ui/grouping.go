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
	pause     = hlc.Timestamp(time.Second) // without an event, which ends a burst
	longPause = 10 * pause                 // for which the same work may stall
	// A file is busy if a burst overwrites it busyWrites times, or has busyEvents of any kind for it.
	// The second is higher because one git command takes and drops the same lock file several times.
	busyWrites, busyEvents = 3, 20
	busySpan               = 3 * pause // a file is also busy if one version takes this long to write
)

// changesets puts each of the events, which are oldest first, into one changeset. The changeset that
// ended last comes first. This decides only how the log is displayed.
//
// A process that changes several names, such as rm -r or git, gets a changeset of its own. The rest is
// grouped by author and time, because history does not record which process wrote to an existing
// file, and because a loop in a shell starts a process for each file.
func changesets(events changeset) (all []changeset) {
	for _, own := range groupBy(events, authorOf) {
		busy, rest := busyFiles(own)
		commands, rest := commandsIn(rest)
		rest = adoptWrites(commands, rest)
		removals, others := loneRemovals(rest)
		bursts := joinContinued(slices.Concat(busy.bursts(), removals.bursts(), others.bursts()))
		all = append(all, joinDeletions(append(commands, bursts...))...)
	}
	slices.SortStableFunc(all, newestFirst)
	return all
}

// busyFiles picks the changes to files such as logs and databases, but not the removal that ends them.
// A temporary file counts as the one that it is renamed to.
func busyFiles(events changeset) (picked, rest changeset) {
	renamedTo := map[string]string{}
	for _, e := range events {
		if e.Action == mountcall.Renamed {
			renamedTo[e.Old.Path] = e.New.Path
		}
	}
	fileOf := func(e mountcall.Event) string { return cmp.Or(renamedTo[pathOf(e)], pathOf(e)) }
	return pickRuns(events, fileOf, func(run changeset) changeset {
		switch writes, _ := run.partition(isOverwrite); {
		case len(writes) >= busyWrites || slices.ContainsFunc(writes, isLongWrite):
			return run.between(run.first(), writes.last())
		case len(run) >= busyEvents:
			return run
		}
		return nil
	})
}

// commandsIn returns the bursts of each process that change several paths, and the other events. Once a process
// has removed something it may stall, as on a prompt of rm or a filter of git.
func commandsIn(events changeset) (commands []changeset, rest changeset) {
	rest, events = events.partition(isAnonymousWrite)
	for _, own := range groupBy(events, processOf) {
		start := 0
		limit := pause
		for i, e := range own {
			if isRemoval(e) && processOf(e) != 0 {
				limit = longPause
			}
			if i+1 < len(own) && own[i+1].Time-e.Time < limit {
				continue
			}
			if run := slices.Clip(own[start : i+1]); len(netEffect(run)) > 1 {
				commands = append(commands, run)
			} else {
				rest = append(rest, run...)
			}
			start = i + 1
			limit = pause
		}
	}
	rest.sort()
	return commands, rest
}

// adoptWrites moves each anonymous write into the command that was then at work in its part of the tree, as
// git is when it appends to its reflog. It returns the events that remain.
func adoptWrites(commands []changeset, events changeset) (rest changeset) {
	adopted := map[mountcall.Event]bool{}
	slices.SortStableFunc(commands, func(a, b changeset) int { // the briefest has the best claim
		return cmp.Compare(a.last()-a.first(), b.last()-b.first())
	})
	for i, command := range commands {
		if command.all(isRemoval) {
			continue
		}
		root := command.root()
		for _, e := range events.between(command.first(), command.last()+pause/10) {
			if isAnonymousWrite(e) && !adopted[e] && mountcall.Within(pathOf(e), root) {
				commands[i] = append(commands[i], e)
				adopted[e] = true
			}
		}
		commands[i].sort()
	}
	return slices.DeleteFunc(events, func(e mountcall.Event) bool { return adopted[e] })
}

// loneRemovals picks the removals by processes that did nothing else. An editor also removes files as it saves.
func loneRemovals(events changeset) (picked, rest changeset) {
	return pickRuns(events, processOf, func(run changeset) changeset {
		if run.all(isRemoval) {
			return run
		}
		return nil
	})
}

// joinContinued joins the changesets of one author that a pause has split: those that only write to the
// same file, and the removal of a directory and of what was in it.
func joinContinued(sets []changeset) (joined []changeset) {
	slices.SortStableFunc(sets, newestFirst)
	// by path, the index in joined of the next one
	writes := map[string]int{}
	removals := map[string]int{}
	for _, set := range sets {
		root := set.root()
		final := set[len(set)-1]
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
			i = len(joined)
			joined = append(joined, nil)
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

// joinDeletions joins the changesets of one author that follow each other and are parts of one deletion.
// Writes to existing files may come between them.
func joinDeletions(sets []changeset) (joined []changeset) {
	slices.SortStableFunc(sets, newestFirst)
	var previous changeset // the last part of joined[open], or nil if that deletion has ended
	var open int
	for _, set := range slices.Backward(sets) {
		switch removes := set.all(isRemoval); {
		case removes && previous != nil && continuesDeletion(previous, set):
			previous = set
			joined[open] = append(joined[open], set...)
			continue
		case removes:
			previous = set
			open = len(joined)
		case !set.all(isOverwrite):
			previous = nil
		}
		joined = append(joined, slices.Clip(set))
	}
	for _, set := range joined {
		set.sort()
	}
	return joined
}

// continuesDeletion reports whether the removals b continue the removals a. It goes by the same pauses as an
// undelete, but leaves each rm -r a row of its own.
func continuesDeletion(a, b changeset) bool {
	isTree := func(c changeset) bool { return len(c) > 1 && pathOf(c[len(c)-1]) == c.root() }
	isLoop := func(c changeset) bool { return len(groupBy(c, processOf)) == len(c) }
	switch gap, process := b.first()-a.last(), processOf(b[0]); {
	case process != 0 && process == processOf(a[len(a)-1]):
		return gap < mountcall.ProcessPause
	case isTree(a) || isTree(b) && !mountcall.Within(a.root(), b.root()):
		return false
	case isLoop(a) && isLoop(b):
		return gap < mountcall.LoopPause
	default:
		return gap < mountcall.CommandPause
	}
}

func newestFirst(a, b changeset) int { return cmp.Compare(b.last(), a.last()) }
