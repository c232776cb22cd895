package history

import (
	"context"

	"dfs/internal/hlc"
	"dfs/internal/mountcall"
)

// LogOptions narrows the result of Log and Deleted.
type LogOptions struct {
	Since, Until hlc.Timestamp // inclusive; 0 is no bound
	Limit        int           // the most events to return; 0 is no limit
}

// Log returns the changes to a file, following its renames, or to everything below a directory,
// newest first. The path need not exist any more. Log fails with errs.NotFound if it has no
// retained history, and with errs.AccessDenied if it is closed to the caller.
func Log(ctx context.Context, t mountcall.Target, o LogOptions) ([]mountcall.Event, error) {
	return events(ctx, t, o, false)
}

// Deleted returns the last removal of each path below a directory that does not exist now, newest
// first. Each event's Old is the state to restore.
func Deleted(ctx context.Context, t mountcall.Target, o LogOptions) ([]mountcall.Event, error) {
	return events(ctx, t, o, true)
}

func events(ctx context.Context, t mountcall.Target, o LogOptions, deleted bool) ([]mountcall.Event, error) {
	var all []mountcall.Event
	req := mountcall.LogRequest{Path: t.Path, Since: o.Since, Until: o.Until, Limit: o.Limit, Deleted: deleted}
	last, err := mountcall.Log.Stream(ctx, t.Mount, req, func(part mountcall.LogReply) error {
		all = append(all, part.Events...)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return append(all, last.Events...), nil
}

// Moments returns, in ascending order, the retained moments in (after, until] at which a change at
// or below a path became visible. A file that is written and closed counts once. An until of 0 is
// the present.
func Moments(ctx context.Context, t mountcall.Target, after, until hlc.Timestamp) ([]hlc.Timestamp, error) {
	reply, err := mountcall.Moments.Do(ctx, t.Mount, mountcall.MomentsRequest{Path: t.Path, After: after, Until: until})
	return reply.Moments, err
}
