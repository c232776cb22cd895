package ui

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/hlc"
)

const (
	bars        = 160 // of the plot of activity
	maxVersions = 500 // that a reply lists
)

// info describes the server.
func (s *Server) info(context.Context, url.Values) (any, error) {
	return map[string]any{
		"top": escape(s.top.Dir), "user": userNames{}.of(uint32(os.Geteuid())), "read_only": s.readOnly,
	}, nil
}

// resolveTime returns the retained moment that the text at names. With round, a time that is not
// retained yields the moment that @t= shows for it, instead of an error.
func (s *Server) resolveTime(ctx context.Context, q url.Values) (any, error) {
	reply, err := mountcall.Time.Do(ctx, s.top, mountcall.TimeRequest{Text: q.Get("at"), Round: q.Has("round")})
	return map[string]string{"at": mountcall.FormatTime(reply.At)}, err
}

// activity counts the changes at or below path in equal intervals of the last span seconds, or of
// all retained history.
func (s *Server) activity(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	clock, err := mountcall.Time.Do(ctx, t.Mount, mountcall.TimeRequest{})
	if err != nil {
		return nil, err
	}
	from, to := clock.Earliest, clock.At
	if span, _ := strconv.ParseUint(q.Get("span"), 10, 31); span > 0 {
		from = max(from, to-hlc.Timestamp(time.Duration(span)*time.Second))
	}
	found, err := history.Moments(ctx, t, from, to)
	if err != nil {
		return nil, err
	}
	counts := make([]int, bars)
	for _, at := range found.Moments {
		counts[min(bars-1, int(bars*float64(at-from)/float64(to-from)))]++
	}
	return map[string]any{
		"from": mountcall.FormatTime(from), "to": mountcall.FormatTime(to), "counts": counts, "gaps": len(found.Gaps) > 0,
	}, nil
}

// A version is a file as an event left it. If the event removed it, it is the file before that.
type version struct {
	Path   string `json:"path"`
	At     string `json:"at"`   // a moment at which Path shows the file
	Time   string `json:"time"` // of the event
	Action string `json:"action"`
	Type   string `json:"type"`
	Size   int64  `json:"size"`
	Author string `json:"author"`
}

// subject returns the state that a version describes, which is nil if it is not known.
func subject(e mountcall.Event) *mountcall.State { return cmp.Or(e.New, e.Old) }

func versionOf(e mountcall.Event, users userNames) version {
	f := subject(e)
	return version{
		Path: escape(f.Path), At: mountcall.FormatTime(f.At), Time: mountcall.FormatTime(e.Time),
		Action: string(e.Action), Type: typeName(f.Mode), Size: f.Size, Author: authorText(e.Author, users),
	}
}

func authorText(a mountcall.Author, users userNames) string {
	var machine string
	switch {
	case a.Node.IsClient():
		machine = fmt.Sprintf("client %d", a.Node.ClientNumber())
	case a.Node != 0:
		machine = fmt.Sprintf("node %d", a.Node)
	}
	if a.UID == nil {
		return machine
	}
	return users.of(*a.UID) + " on " + cmp.Or(machine, "an unknown machine")
}

// described drops the events without a subject.
func described(events []mountcall.Event) []mountcall.Event {
	return slices.DeleteFunc(events, func(e mountcall.Event) bool { return subject(e) == nil })
}

// versions lists the newest versions of the file path. If they all follow the time at, it lists
// those up to that time instead.
func (s *Server) versions(ctx context.Context, q url.Values) (any, error) {
	t, at, err := s.targetAt(ctx, q)
	if err != nil {
		return nil, err
	}
	log, err := history.Log(ctx, t, history.LogOptions{Limit: maxVersions})
	partial := len(log.Events) == maxVersions
	if partial && at < log.Events[maxVersions-1].Time {
		log, err = history.Log(ctx, t, history.LogOptions{Until: at, Limit: maxVersions})
	}
	list, users := []version{}, userNames{}
	for _, e := range described(log.Events) {
		list = append(list, versionOf(e, users))
	}
	return map[string]any{"versions": list, "partial": partial, "gaps": len(log.Gaps) > 0}, err
}

// deleted lists what was removed below the directory path, newest first.
func (s *Server) deleted(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	log, err := history.Deleted(ctx, t, history.LogOptions{})
	users := userNames{}
	list := paginate(q, described(log.Events), func(e mountcall.Event) string { return subject(e).Path },
		func(e mountcall.Event) version { return versionOf(e, users) })
	list.Gaps = len(log.Gaps) > 0
	return list, err
}

// A change is a difference in one path.
type change struct {
	Path   string           `json:"path"`
	Action mountcall.Action `json:"action"`
	Type   string           `json:"type,omitempty"`
	From   string           `json:"from,omitempty"` // the path before a rename
}

// changes lists how the directory path differs now from the time at.
func (s *Server) changes(ctx context.Context, q url.Values) (any, error) {
	t, at, err := s.targetAt(ctx, q)
	if err != nil {
		return nil, err
	}
	now, err := mountcall.ResolveTime(ctx, t.Mount, "")
	if err != nil {
		return nil, err
	}
	diff, err := history.Diff(ctx, t, at, now)
	name := func(c mountcall.Change) string { return cmp.Or(c.New, c.Old).Path }
	list := paginate(q, diff.Changes, name, func(c mountcall.Change) change {
		f := cmp.Or(c.New, c.Old)
		item := change{Path: escape(f.Path), Action: c.Action, Type: typeName(f.Mode)}
		if c.Action == mountcall.Renamed {
			item.From = escape(c.Old.Path)
		}
		return item
	})
	list.Omitted = len(diff.Skipped) + len(diff.Expired)
	return list, err
}

// cluster describes the cluster and its space.
func (s *Server) cluster(ctx context.Context, _ url.Values) (any, error) {
	overview, err := mountcall.Overview.Do(ctx, s.mount, struct{}{})
	if err != nil {
		return nil, err
	}
	var space unix.Statfs_t
	err = describe(unix.Statfs(s.mount.Dir, &space), s.mount.Dir)
	return struct {
		control.Overview
		Free  uint64 `json:"free_bytes"`
		Total uint64 `json:"total_bytes"`
	}{*overview, space.Bavail * uint64(space.Bsize), space.Blocks * uint64(space.Bsize)}, err
}
