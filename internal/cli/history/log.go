package history

import (
	"context"
	"fmt"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// LogOptions narrows the result of Log and Deleted.
type LogOptions struct {
	Since, Until hlc.Timestamp // inclusive; 0 is no bound
	Limit        int           // the most events to return; 0 is no limit
	Writes       bool          // see mountcall.LogRequest
}

// Log returns the changes to a file, following its renames, or to everything below a directory,
// newest first. The path need not exist any more. Log fails with errs.NotFound if it has no
// retained history, and with errs.AccessDenied if it is closed to the caller. The list is complete only if
// the reply has no Gaps.
func Log(ctx context.Context, t mountcall.Target, o LogOptions) (mountcall.LogReply, error) {
	return events(ctx, t, o, false)
}

// Deleted returns the last removal of each path below a directory that does not exist now, newest
// first. Each event's Old is the state to restore.
func Deleted(ctx context.Context, t mountcall.Target, o LogOptions) (mountcall.LogReply, error) {
	return events(ctx, t, o, true)
}

func events(ctx context.Context, t mountcall.Target, o LogOptions, deleted bool) (mountcall.LogReply, error) {
	var all []mountcall.Event
	req := mountcall.LogRequest{
		Path: t.Path, Since: o.Since, Until: o.Until, Limit: o.Limit, Deleted: deleted, Writes: o.Writes,
	}
	last, err := mountcall.Log.Stream(ctx, t.Mount, req, func(part mountcall.LogReply) error {
		all = append(all, part.Events...)
		return nil
	})
	if err != nil {
		return mountcall.LogReply{}, err
	}
	last.Events = append(all, last.Events...)
	return last, nil
}

// GapError returns an error of kind errs.IO that names gaps, or nil if there are none. The message
// begins with what, the consequence for the caller.
func GapError(what string, gaps []hlc.Gap) error {
	if len(gaps) == 0 {
		return nil
	}
	var intervals []string
	for _, g := range gaps {
		intervals = append(intervals, fmt.Sprintf("between %v and %v", g.After, g.Before))
	}
	return errs.New(errs.IO, "%s: replicas were lost, and the filesystem may lack changes %s", what, strings.Join(intervals, ", and "))
}

// Moments returns, in ascending order, the retained moments in (after, until] at which a change at
// or below a path became visible. A file that is written and closed counts once. An until of 0 is
// the present.
func Moments(ctx context.Context, t mountcall.Target, after, until hlc.Timestamp) (mountcall.MomentsReply, error) {
	return mountcall.Moments.Do(ctx, t.Mount, mountcall.MomentsRequest{Path: t.Path, After: after, Until: until})
}
