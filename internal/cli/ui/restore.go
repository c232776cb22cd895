package ui

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net/url"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// whenDeleted takes the place of a time in a restore, and asks for each deleted path as it last was. No
// single moment shows that: rm -r removes a directory once it is empty. No snapshot has this name.
const whenDeleted = "@deleted"

// A restoration is what a restore has done, or would do.
type restoration struct {
	Counts  map[mountcall.Action]int `json:"counts"`  // of paths
	Changes []change                 `json:"changes"` // the first pageSize
	Reduced int                      `json:"reduced"` // see mountcall.RestoreReply
	Skipped int                      `json:"skipped"` // paths that are purged or no longer retained
	Split   int                      `json:"split"`   // see mountcall.RestoreReply
	Missing int                      `json:"missing"` // deleted paths that an undelete does not bring back
	Undo    string                   `json:"undo"`    // a shell command
	UndoID  string                   `json:"undo_id"` // for the endpoint undo
	// Later counts the paths in the plan of an undo that have changed since the restore. Changes
	// lists them first.
	Later int `json:"later"`
}

// A reversal is the restore that undoes another one.
type reversal struct {
	target  mountcall.Target
	options history.RestoreOptions
	after   hlc.Timestamp // the end of the other restore
}

// restore restores path as of the time at, in place or as the new path to. If at is whenDeleted, the time
// since selects all deletions from then on. The flags dry_run, force and touch are those of dfs restore.
func (s *Server) restore(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	o := history.RestoreOptions{DryRun: q.Has("dry_run"), Force: q.Has("force"), Touch: q.Has("touch")}
	switch at := q.Get("at"); {
	case at == "":
		err = errs.New(errs.Invalid, "a restore needs a time")
	case at != whenDeleted:
		o.At, err = mountcall.ResolveTime(ctx, t, at)
	case q.Has("since"):
		o.Since, err = mountcall.ResolveBound(ctx, t, q.Get("since"))
	}
	if err != nil {
		return nil, err
	}
	if q.Get("to") != "" {
		to, err := s.target(q.Get("to"))
		if err != nil {
			return nil, err
		}
		o.To = to.Path
	}
	return s.runRestore(ctx, t, o, nil)
}

// undo reverses the restore whose reply had the given id. It takes dry_run and force.
func (s *Server) undo(ctx context.Context, q url.Values) (any, error) {
	stored, ok := s.reversals.Load(q.Get("id"))
	if !ok {
		return nil, errs.New(errs.NotFound, "this run of dfs ui has made no such restore")
	}
	r := stored.(reversal)
	r.options.DryRun, r.options.Force = q.Has("dry_run"), q.Has("force")
	later := map[string]bool{}
	if r.options.DryRun {
		log, err := history.Log(ctx, r.target, history.LogOptions{Since: r.after + 1})
		if err != nil && !errors.Is(err, errs.NotFound) {
			return nil, err
		}
		for _, e := range described(log.Events) {
			later[pathOf(e)] = true
		}
	}
	return s.runRestore(ctx, r.target, r.options, later)
}

// runRestore restores a target, and remembers how to undo that. It marks the paths that are in later.
func (s *Server) runRestore(
	ctx context.Context, t mountcall.Target, o history.RestoreOptions, later map[string]bool,
) (*restoration, error) {
	if !o.DryRun {
		ctx = context.WithoutCancel(ctx) // closing the tab must not leave a tree half restored
	}
	done, err := history.Restore(ctx, t, o)
	if err != nil && done.Undo != "" {
		return nil, hint.Add(err, "some paths may have changed; try again, or undo that: %s", done.Undo)
	} else if err != nil {
		return nil, err
	}
	r := &restoration{Counts: map[mountcall.Action]int{}, Reduced: done.Reduced, Undo: done.Undo}
	r.Skipped = done.Purged + done.Lost + len(done.Expired)
	if r.Split = done.Split; done.Deletion != nil {
		r.Missing = done.Deletion.Reused + done.Deletion.Earlier + done.Deletion.Others
	}
	marked, others := []change{}, []change{}
	for _, c := range done.Changes {
		r.Counts[c.Action]++
		item := change{Path: escape(c.Path), Action: c.Action, From: escape(c.From)}
		if item.Later = later[c.Path] || later[c.From]; item.Later {
			marked = append(marked, item)
		} else if len(others) < pageSize {
			others = append(others, item)
		}
	}
	r.Later, r.Changes = len(marked), append(marked, others...)[:min(len(done.Changes), pageSize)]
	if done.Undo != "" {
		// Without the present time, an undo warns of the restore's own changes too.
		now, _ := mountcall.ResolveTime(ctx, t, "")
		r.UndoID = rand.Text()
		s.reversals.Store(r.UndoID, reversal{done.UndoTarget, done.UndoOptions, cmp.Or(now, done.Before)})
	}
	return r, nil
}
