package ui

import (
	"context"
	"net/url"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
)

// A restoration is what a restore has done, or would do.
type restoration struct {
	Counts  map[mountcall.Action]int `json:"counts"`  // of paths
	Changes []change                 `json:"changes"` // the first pageSize
	Reduced int                      `json:"reduced"` // see mountcall.RestoreReply
	Skipped int                      `json:"skipped"` // paths that are purged or no longer retained
	Undo    string                   `json:"undo"`    // a shell command
}

// restore restores path as of the time at, in place or as the new path to. With dry_run it changes
// nothing.
func (s *Server) restore(ctx context.Context, q url.Values) (any, error) {
	if q.Get("at") == "" {
		return nil, errs.New(errs.Invalid, "a restore needs a time")
	}
	t, at, err := s.targetAt(ctx, q)
	if err != nil {
		return nil, err
	}
	o := history.RestoreOptions{At: at, DryRun: q.Has("dry_run")}
	if q.Get("to") != "" {
		to, err := s.target(q.Get("to"))
		if err != nil {
			return nil, err
		}
		o.To = to.Path
	}
	if !o.DryRun {
		ctx = context.WithoutCancel(ctx) // closing the tab must not leave a tree half restored
	}
	done, err := history.Restore(ctx, t, o)
	r := restoration{Counts: map[mountcall.Action]int{}, Changes: []change{}, Reduced: done.Reduced, Undo: done.Undo}
	r.Skipped = done.Purged + done.Lost + len(done.Expired)
	for _, c := range done.Changes {
		if r.Counts[c.Action]++; len(r.Changes) < pageSize {
			r.Changes = append(r.Changes, change{Path: escape(c.Path), Action: c.Action})
		}
	}
	return r, err
}
