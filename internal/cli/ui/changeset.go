package ui

import (
	"cmp"
	"slices"
	"sort"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A changeset is a list of events, oldest first. A row of the log shows those of one command.
type changeset []mountcall.Event

func (c changeset) first() hlc.Timestamp { return c[0].Time }
func (c changeset) last() hlc.Timestamp  { return c[len(c)-1].Time }

// pickRuns calls choose with each burst of the events that share a key, and picks the events that it returns.
func pickRuns[K comparable](
	c changeset, key func(mountcall.Event) K, choose func(run changeset) changeset,
) (picked, rest changeset) {
	chosen := map[mountcall.Event]bool{}
	for _, group := range groupBy(c, key) {
		for _, run := range group.bursts() {
			for _, e := range choose(run) {
				chosen[e] = true
			}
		}
	}
	return c.partition(func(e mountcall.Event) bool { return chosen[e] })
}

func (c changeset) sort() {
	slices.SortStableFunc(c, func(a, b mountcall.Event) int { return cmp.Compare(a.Time, b.Time) })
}

// between returns the events from one time to another, inclusive.
func (c changeset) between(from, to hlc.Timestamp) changeset {
	c = c[sort.Search(len(c), func(i int) bool { return c[i].Time >= from }):]
	return c[:sort.Search(len(c), func(i int) bool { return c[i].Time > to })]
}

// bursts splits c at each pause.
func (c changeset) bursts() (bursts []changeset) {
	start := 0
	for i := range c {
		if i+1 == len(c) || c[i+1].Time-c[i].Time >= pause {
			bursts = append(bursts, c[start:i+1])
			start = i + 1
		}
	}
	return bursts
}

// root returns the deepest path that all events are at or below.
func (c changeset) root() string {
	root := pathOf(c[0])
	for _, e := range c {
		root = mountcall.CommonAncestor(root, pathOf(e))
	}
	return root
}

func (c changeset) partition(pick func(mountcall.Event) bool) (picked, rest changeset) {
	for _, e := range c {
		if pick(e) {
			picked = append(picked, e)
		} else {
			rest = append(rest, e)
		}
	}
	return picked, rest
}

func (c changeset) all(is func(mountcall.Event) bool) bool {
	return !slices.ContainsFunc(c, func(e mountcall.Event) bool { return !is(e) })
}

// groupBy returns the events of each key, in the order in which the keys first appear.
func groupBy[K comparable](c changeset, key func(mountcall.Event) K) (groups []changeset) {
	indexes := map[K]int{}
	for _, e := range c {
		i, known := indexes[key(e)]
		if !known {
			i = len(groups)
			groups = append(groups, nil)
			indexes[key(e)] = i
		}
		groups[i] = append(groups[i], e)
	}
	return groups
}

// authorOf returns the user and the machine of an event.
func authorOf(e mountcall.Event) ids.Author {
	if e.Author.UID == nil {
		return ids.Author{Node: e.Author.Node, UID: ids.UnknownUID}
	}
	return ids.Author{Node: e.Author.Node, UID: *e.Author.UID}
}

func processOf(e mountcall.Event) uint32 { return e.Author.Process }
func pathOf(e mountcall.Event) string    { return subject(e).Path }
func isDir(e mountcall.Event) bool       { return subject(e).Mode&unix.S_IFMT == unix.S_IFDIR }
func isRemoval(e mountcall.Event) bool   { return e.Action == mountcall.Removed }

// isOverwrite reports whether an event wrote to a file, rather than replacing it.
func isOverwrite(e mountcall.Event) bool {
	return e.Action == mountcall.Modified && e.Old != nil && e.Old.Ino == e.New.Ino
}

// isAnonymousWrite reports whether an unknown process changed the contents or attributes of a file.
func isAnonymousWrite(e mountcall.Event) bool {
	return processOf(e) == 0 && (e.Action == mountcall.Modified || e.Action == mountcall.Changed)
}

// isLongWrite reports whether an overwrite took busySpan. In thinned history that is not known.
func isLongWrite(e mountcall.Event) bool { return e.New.At == e.Time && e.Time-e.Old.At >= busySpan }
