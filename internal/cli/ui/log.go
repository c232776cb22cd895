package ui

import (
	"context"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/hlc"
)

// A page of the log reads minEvents events, and ten times as many if they fill less than minLogRows. It goes
// on to maxEvents only so as not to split a command.
const (
	minEvents, maxEvents   = 1000, 100_000
	minLogRows, maxLogRows = 5, 50
)

// A logPage is a part of the log of a directory, newest first.
type logPage struct {
	Rows  []logRow `json:"rows"`
	Older string   `json:"older,omitempty"` // the time at which the next page begins
	Gaps  bool     `json:"gaps,omitempty"`  // as in listing
	// Need is how many events the page should be made from, if it is only a draft from fewer.
	Need int `json:"need,omitempty"`

	split bool // a command continues on the next page
}

// A logRow describes a changeset.
type logRow struct {
	Path   string                   `json:"path"` // the deepest that all changes are at or below
	Author string                   `json:"author"`
	First  string                   `json:"first"`  // the time of the first event
	Before string                   `json:"before"` // a moment that shows none of the events
	After  string                   `json:"after"`  // the first moment that shows them all
	Events int                      `json:"events"`
	Counts map[mountcall.Action]int `json:"counts"` // of paths
	Items  []version                `json:"items"`  // the first pageSize paths
}

// log lists the changesets below the directory path, up to the time until. It reads the given number of
// events. Many take seconds on a client, so the browser shows each draft while it asks for more.
func (s *Server) log(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	until, err := mountcall.ResolveBound(ctx, t, q.Get("until"))
	if err != nil {
		return nil, err
	}
	limit, _ := strconv.Atoi(q.Get("events"))
	limit = min(max(limit, minEvents), maxEvents)
	log, err := history.Log(ctx, t, history.LogOptions{Until: until, Limit: limit})
	if err != nil {
		return nil, err
	}
	more := len(log.Events) == limit
	p := logPageOf(log.Events, more)
	if more && len(p.Rows) < minLogRows && (limit == minEvents || p.split) && limit < maxEvents {
		p.Need = 10 * limit
	}
	p.Gaps = len(log.Gaps) > 0
	return p, nil
}

// logPageOf makes a page of the newest events, which come first. more says that older ones exist.
func logPageOf(events changeset, more bool) logPage {
	events = described(events)
	slices.Reverse(events)
	p := logPage{Rows: []logRow{}}
	users := userNames{}
	sets := changesets(events)
	var end hlc.Timestamp // events up to this time are left to the next page
	if len(sets) > maxLogRows {
		end = pageEnd(sets, sets[maxLogRows].last())
	}
	if more && len(sets) > 0 { // a changeset that begins near the oldest event may have begun before it
		margin := min(pause, (events.last()-events.first())/2)
		end = max(end, pageEnd(sets, events.first()+margin))
	}
	for _, set := range sets {
		p.split = p.split || splits(end, set)
		set = set.between(end+1, hlc.Latest)
		if len(set) > 0 {
			p.Rows = append(p.Rows, logRowOf(set, events, users))
		}
	}
	if end != 0 {
		p.Older = mountcall.FormatTime(end)
	}
	return p
}

// pageEnd returns the time at which to end a page: at, or a later one so as not to split a changeset.
// It does split one that is still going on at the top of the page, which would otherwise be empty.
func pageEnd(sets []changeset, at hlc.Timestamp) hlc.Timestamp {
	top := sets[0].last()
	for _, set := range slices.Backward(sets) {
		if splits(at, set) && set.last() < top {
			at = set.last()
		}
	}
	return min(at, top-1)
}

// splits reports whether a page that ends at a time has only a part of a changeset. The writes of a logger
// do not count, because they never end.
func splits(end hlc.Timestamp, set changeset) bool {
	return set.first() <= end && end < set.last() && !set.all(isOverwrite)
}

// logRowOf describes a changeset of the log all.
func logRowOf(set, all changeset, users userNames) logRow {
	r := logRow{
		Author: authorText(set[0].Author, users), First: mountcall.FormatTime(set.first()),
		Events: len(set), Counts: map[mountcall.Action]int{},
	}
	// The time of a new file is that of its last write, so just before it the file already exists.
	before := set.first() - pause
	after := set.last()
	if earlier := all.between(before, set.first()-1); len(earlier) > 0 {
		before = earlier.last()
	}
	for _, e := range set {
		if e.Old != nil {
			before = min(before, e.Old.At)
		}
		after = max(after, subject(e).At)
	}
	r.Before = mountcall.FormatTime(before)
	r.After = mountcall.FormatTime(after)
	net := netEffect(set)
	if len(net) == 0 { // there were only temporary files
		net = set
	}
	r.Path = escape(net.root())
	for _, e := range net {
		r.Counts[e.Action]++
		if len(r.Items) < pageSize {
			r.Items = append(r.Items, versionOf(e, users))
		}
	}
	return r
}

// written is the action of a file that was made under another name and then renamed, as by sed -i or
// rsync. The events do not say whether it has replaced one.
const written mountcall.Action = "written"

// netEffect returns one event for each path that a changeset has changed, in the order of the paths, with
// hidden ones such as .git last. It leaves out temporary files.
func netEffect(set changeset) (net changeset) {
	effects := map[string]mountcall.Event{}
	for _, e := range set {
		name := pathOf(e)
		if e.Action == mountcall.Renamed {
			if source := effects[e.Old.Path].Action; source == mountcall.Added || source == written {
				e.Action = written
			}
			delete(effects, e.Old.Path)
		}
		switch earlier := effects[name]; {
		case earlier.Action == "":
		case isRemoval(e) && earlier.Action == mountcall.Added:
			delete(effects, name)
			continue
		case isRemoval(e) && earlier.Action == mountcall.Renamed: // an editor moves the old file aside
			delete(effects, name)
			name = earlier.Old.Path
			e.Old = earlier.Old
			if successor, replaced := effects[name]; replaced {
				e = successor
				e.Action = mountcall.Modified
			}
		case isRemoval(earlier) && !isRemoval(e):
			e.Action = mountcall.Modified
		case !isRemoval(e) && earlier.Action != mountcall.Changed:
			e.Action = earlier.Action
			e.Old = earlier.Old
		}
		effects[name] = e
	}
	net = slices.Collect(maps.Values(effects))
	if len(net) == 0 {
		return nil
	}
	slices.SortFunc(net, func(a, b mountcall.Event) int { return strings.Compare(pathOf(a), pathOf(b)) })
	root := net.root()
	hidden, visible := net.partition(func(e mountcall.Event) bool {
		return strings.Contains("/"+strings.TrimPrefix(pathOf(e), root+"/"), "/.")
	})
	return append(visible, hidden...)
}
