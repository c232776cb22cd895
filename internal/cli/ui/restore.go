package ui

import (
	"context"
	"crypto/rand"
	"net/url"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// whenDeleted takes the place of a time in a restore, and asks for each deleted path as it last was. No
// single moment shows that: rm -r removes a directory once it is empty. No snapshot has this name.
const whenDeleted = "@deleted"

// A restoration is what a restore has done, or would do.
type restoration struct {
	Counts  map[mountcall.Action]int `json:"counts"`  // of paths
	Changes []change                 `json:"changes"` // the first pageSize
	Reduced int                      `json:"reduced"` // see mountcall.RestoreReply
	Skipped int                      `json:"skipped"` // paths that are purged, lost, closed or no longer retained
	Split   int                      `json:"split"`   // see mountcall.RestoreReply
	Missing int                      `json:"missing"` // deleted paths that an undelete does not bring back
	Undo    string                   `json:"undo"`    // a shell command
	UndoID  string                   `json:"undo_id"` // for the endpoint undo
	// DeletedBy and DeletedAt describe the deletion that an undelete takes back.
	DeletedBy string `json:"deleted_by,omitempty"`
	DeletedAt string `json:"deleted_at,omitempty"`
	// Later counts the paths in an undo that hold later work. Changes lists them first, and LaterID
	// identifies the set.
	Later   int    `json:"later"`
	LaterID string `json:"later_id"`
	Lag     lag    `json:"lag"`
}

// restore restores path as of the time at, in place or as the new path to. was is the path that a file had
// then. If at is whenDeleted, the times since and until select the deletions. The flags dry_run, force, partial
// and touch are those of dfs restore.
func (s *Server) restore(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	o := history.RestoreOptions{
		DryRun: q.Has("dry_run"), Force: q.Has("force"), Partial: q.Has("partial"), Touch: q.Has("touch"),
	}
	switch at := q.Get("at"); {
	case at == "":
		err = errs.New(errs.Invalid, "a restore needs a time")
	case at != whenDeleted:
		o.At, err = mountcall.ResolveTime(ctx, t, at)
	case q.Has("since"):
		o.Since, err = mountcall.ResolveBound(ctx, t, q.Get("since"))
	}
	if err == nil && q.Has("until") {
		o.Until, err = mountcall.ResolveBound(ctx, t, q.Get("until"))
	}
	if err != nil {
		return nil, err
	}
	if o.At != 0 && q.Has("was") { // the path may have led to another file then, as after a rotation of logs
		was, err := s.target(q.Get("was"))
		if err != nil {
			return nil, err
		}
		o.From = was.Path
	}
	if q.Get("to") != "" {
		to, err := s.target(q.Get("to"))
		if err != nil {
			return nil, err
		}
		o.To = to.Path
	}
	late, err := history.CheckLag(ctx, t, o)
	if err != nil {
		return nil, err
	}
	if !o.DryRun {
		ctx = context.WithoutCancel(ctx) // closing the tab must not leave a tree half restored
	}
	done, err := history.Restore(ctx, t, o)
	if err != nil && done.Undo != nil {
		return nil, hint.Add(err, "some paths may have changed; try again, or undo that: %s", done.Undo.Command())
	} else if err != nil {
		return nil, err
	}
	r := restorationOf(done)
	r.Lag = lagOf(late)
	if done.Undo != nil {
		r.UndoID = rand.Text()
		s.undos.Store(r.UndoID, *done.Undo)
	}
	return r, nil
}

// undo reverses the restore whose reply had the given id. It takes dry_run, force and partial. If the undo
// would discard later work, it fails with errs.Exists unless discard is the LaterID of that work.
func (s *Server) undo(ctx context.Context, q url.Values) (any, error) {
	stored, ok := s.undos.Load(q.Get("id"))
	if !ok {
		return nil, errs.New(errs.NotFound, "this run of dfs ui has made no such restore")
	}
	u := stored.(history.Undo)
	u.Partial = u.Partial || q.Has("partial")
	o := history.UndoOptions{DryRun: q.Has("dry_run"), Force: q.Has("force"), Discard: q.Get("discard")}
	if !o.DryRun {
		ctx = context.WithoutCancel(ctx) // as in restore
	}
	done, err := u.Run(ctx, o)
	if err != nil {
		return nil, err
	}
	r := restorationOf(done.Restored)
	r.Later = done.Later
	r.LaterID = done.LaterID
	for i := range min(done.Later, len(r.Changes)) {
		r.Changes[i].Later = true
	}
	return r, nil
}

func restorationOf(done history.Restored) *restoration {
	r := &restoration{
		Counts:  map[mountcall.Action]int{},
		Changes: []change{},
		Reduced: done.Reduced,
		Split:   done.Split,
		Skipped: done.Purged + done.Lost + done.Closed + len(done.Expired),
		Undo:    done.Undo.Command(),
	}
	if d := done.Deletion; d != nil {
		r.Missing = d.Reused + d.Earlier + d.Others
		r.DeletedBy = authorText(d.Author, userNames{})
		r.DeletedAt = mountcall.FormatTime(d.Last)
	}
	for _, c := range done.Changes {
		r.Counts[c.Action]++
		if len(r.Changes) < pageSize {
			r.Changes = append(r.Changes, changeOf(c))
		}
	}
	return r
}

func changeOf(c mountcall.RestoreChange) change {
	return change{Path: escape(c.Path), Action: c.Action, From: escape(c.From)}
}
