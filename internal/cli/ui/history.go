package ui

import (
	"cmp"
	"context"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/hlc"
)

const maxVersions = 500 // that a reply lists

// info describes the server, and says whether it knows the IANA time zone zone.
func (s *Server) info(_ context.Context, q url.Values) (any, error) {
	_, unknown := time.LoadLocation(q.Get("zone"))
	return map[string]any{
		"top": escape(s.top.Dir), "user": userNames{}.of(uint32(os.Geteuid())), "read_only": s.readOnly,
		"knows_zone": unknown == nil,
	}, nil
}

// A version is a file as an event left it. If the event removed it, it is the file before that.
type version struct {
	Path   string `json:"path"`
	At     string `json:"at"`             // what to restore: Seen, or whenDeleted
	Seen   string `json:"seen"`           // a moment at which Path shows the file
	From   string `json:"from,omitempty"` // the path before a rename
	Time   string `json:"time"`           // of the event
	Action string `json:"action"`
	Type   string `json:"type"`
	Size   int64  `json:"size"`
	Author string `json:"author"`
}

// subject returns the state that a version describes, which is nil if it is not known.
func subject(e mountcall.Event) *mountcall.State { return cmp.Or(e.New, e.Old) }

func versionOf(e mountcall.Event, users userNames) version {
	f := subject(e)
	v := version{
		Path: escape(f.Path), Seen: mountcall.FormatTime(f.At), Time: mountcall.FormatTime(e.Time),
		Action: string(e.Action), Type: typeName(f.Mode), Size: f.Size, Author: authorText(e.Author, users),
	}
	v.At = v.Seen
	if e.Action == mountcall.Renamed && e.Old != nil {
		v.From = escape(e.Old.Path)
	}
	return v
}

// deletedVersion is versionOf for the last removal of a path that does not exist now.
func deletedVersion(e mountcall.Event, users userNames) version {
	v := versionOf(e, users)
	v.At = whenDeleted
	return v
}

func authorText(a mountcall.Author, users userNames) string {
	var machine string
	if a.Node != 0 {
		machine = a.Node.Name()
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
	events := described(log.Events)
	list := []version{}
	users := userNames{}
	events = slices.DeleteFunc(events, func(e mountcall.Event) bool { // of a directory that once had this path
		return subject(e).Mode&unix.S_IFMT == unix.S_IFDIR || strings.HasPrefix(subject(e).Path, t.Path+"/")
	})
	if q.Get("at") != "" {
		events = s.withInterim(ctx, events, t.Path, at)
	}
	for _, e := range events {
		list = append(list, versionOf(e, users))
	}
	return map[string]any{"versions": list, "partial": partial, "gaps": len(log.Gaps) > 0}, err
}

// interim is the action of a version that no event describes.
const interim mountcall.Action = "interim"

// withInterim adds the file name as it was at a moment to its events, unless one of them left it so. A
// program may have been writing it then, or the name may have belonged to another file.
func (s *Server) withInterim(
	ctx context.Context, events []mountcall.Event, name string, at hlc.Timestamp,
) []mountcall.Event {
	p, _ := s.locate(ctx, escape(name), mountcall.FormatTimestamp(at)) // both are valid
	info, err := s.stat(p)
	if err != nil || !info.Mode().IsRegular() {
		return events
	}
	i := slices.IndexFunc(events, func(e mountcall.Event) bool { return max(e.Time, subject(e).At) <= at })
	if i < 0 {
		i = len(events)
	} else if f := events[i].New; f != nil && f.Size == info.Size() && f.Mtime == info.ModTime().UnixNano() {
		return events
	}
	state := &mountcall.State{Path: name, At: at, Mode: unix.S_IFREG, Size: info.Size()}
	return slices.Insert(events, i, mountcall.Event{Time: at, Action: interim, New: state})
}

// deleted lists what was removed below the directory path, newest first.
func (s *Server) deleted(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	log, err := history.Deleted(ctx, t, history.LogOptions{})
	users := userNames{}
	list := paginate(q, described(log.Events), pathOf, func(e mountcall.Event) version { return deletedVersion(e, users) })
	list.Gaps = len(log.Gaps) > 0
	return list, err
}

// A change is a difference in one path.
type change struct {
	Path   string           `json:"path"`
	Action mountcall.Action `json:"action"`
	Type   string           `json:"type,omitempty"`
	From   string           `json:"from,omitempty"`  // the path before a rename
	Later  bool             `json:"later,omitempty"` // see restoration
}

// changes lists how the directory path differs now from the time at.
func (s *Server) changes(ctx context.Context, q url.Values) (any, error) {
	t, at, err := s.targetAt(ctx, q)
	if err != nil {
		return nil, err
	}
	now, err := mountcall.ResolveTime(ctx, t, "")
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
