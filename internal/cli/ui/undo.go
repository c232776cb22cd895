package ui

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"path"
	"slices"

	"golang.org/x/sync/errgroup"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// An undo is a rollback to the moment before a restore. Rolling back the whole path would also discard what
// people and programs have done there since, so it rolls back only the subtrees that the restore changed. Later
// work within those is discarded only if the user has seen it in the plan.

const parallelRollbacks = 8 // well below the commands that a mount runs for one user

// A reversal is what the server remembers of a restore.
type reversal struct {
	top      mountcall.Target
	options  history.RestoreOptions // of the rollback of top
	after    hlc.Timestamp          // the end of the restore
	restored map[string]bool        // the paths that it changed
}

// remember returns the ID with which a restore that has just ended can be undone.
func (s *Server) remember(ctx context.Context, done history.Restored) string {
	// Without the present time, an undo takes the restore's own changes for later work, and asks.
	now, _ := mountcall.ResolveTime(ctx, done.UndoTarget, "")
	r := reversal{done.UndoTarget, done.UndoOptions, cmp.Or(now, done.Before), map[string]bool{done.Top: done.New}}
	for _, c := range done.Changes {
		r.restored[c.Path], r.restored[cmp.Or(c.From, c.Path)] = true, true
	}
	id := rand.Text()
	s.reversals.Store(id, r)
	return id
}

// undo reverses the restore whose reply had the given id. It takes dry_run, force and partial. If it would
// discard later work, it fails with errs.Exists unless discard is the LaterID of that work.
func (s *Server) undo(ctx context.Context, q url.Values) (any, error) {
	stored, ok := s.reversals.Load(q.Get("id"))
	if !ok {
		return nil, errs.New(errs.NotFound, "this run of dfs ui has made no such restore")
	}
	r := stored.(reversal)
	u, err := r.prepare(ctx)
	if err != nil {
		return nil, err
	}
	o := r.options
	o.DryRun, o.Remove, o.Force, o.Partial = true, true, q.Has("force"), o.Partial || q.Has("partial")
	plan, err := u.rollBack(ctx, s.top, o)
	if err != nil || q.Has("dry_run") {
		return plan, err
	}
	if plan.Later > 0 && plan.LaterID != q.Get("discard") {
		return nil, errs.New(errs.Exists, "nothing was undone, because more work has been done since the plan was shown")
	}
	o.DryRun = false
	done, err := u.rollBack(context.WithoutCancel(ctx), s.top, o)
	return done, hint.Add(err, "some paths may have changed; try again")
}

// An undoing is a reversal applied to the present tree.
type undoing struct {
	subtrees []string        // to roll back; none is below another
	restored map[string]bool // as in reversal, and the paths of those files before and now
	later    map[string]bool // the paths of later work, before and now
}

// prepare finds out what has happened since the restore.
func (r reversal) prepare(ctx context.Context) (*undoing, error) {
	now, err := mountcall.ResolveTime(ctx, r.top, "")
	if err != nil {
		return nil, err
	}
	var diffs [2]mountcall.DiffReply
	for i, from := range []hlc.Timestamp{r.options.At, r.after} {
		if diffs[i], err = history.Diff(ctx, r.top, from, now); err != nil && !errors.Is(err, errs.NotFound) {
			return nil, err
		}
	}
	return r.apply(diffs[0], diffs[1]), nil
}

// apply takes the differences of the present from the moments before and after the restore.
func (r reversal) apply(sinceBefore, sinceAfter mountcall.DiffReply) *undoing {
	u := &undoing{restored: maps.Clone(r.restored), later: map[string]bool{}}
	for _, c := range sinceAfter.Changes {
		was, is := pathsOf(c)
		u.later[was], u.later[is] = true, true
	}
	var wanted []string
	spared := slices.Concat(sinceBefore.Skipped, sinceBefore.Expired)
	for _, c := range sinceBefore.Changes {
		was, is := pathsOf(c)
		restored := r.restored[was] || r.restored[is]
		switch {
		case restored:
			u.restored[was], u.restored[is] = true, true
			wanted = append(wanted, commonAncestor(was, is)) // a rollback renames only within its path
		case slices.Equal(c.Fields, []string{"links"}) && was == is: // only another name has changed
			continue
		default:
			spared = append(spared, was, is)
		}
		if !restored || u.later[is] || r.writtenMeanwhile(c.New) {
			u.later[was], u.later[is] = true, true
		}
	}
	u.subtrees = cover(r.top.Path, wanted, spared)
	return u
}

// writtenMeanwhile reports whether a program wrote to a file while the restore was still running. The restore
// itself gives files their old times.
func (r reversal) writtenMeanwhile(f *mountcall.State) bool {
	return f != nil && typeName(f.Mode) == "file" && !r.options.Touch &&
		int64(r.options.At) < f.Mtime && f.Mtime <= int64(r.after)
}

// pathsOf returns the old and the new path of a file. They are equal if it has only one.
func pathsOf(c mountcall.Change) (was, is string) {
	return cmp.Or(c.Old, c.New).Path, cmp.Or(c.New, c.Old).Path
}

// cover returns the fewest subtrees of top that hold all wanted paths, and of the spared paths only those
// that are at or below a wanted one. Large subtrees take fewer calls, and keep the hard links within them.
func cover(top string, wanted, spared []string) (subtrees []string) {
	mixed := map[string]bool{} // a spared path is at or below it
	for _, name := range spared {
		for ; !mixed[name]; name = path.Dir(name) {
			mixed[name] = true
		}
	}
	slices.Sort(wanted)
	chosen := map[string]bool{}
	for _, name := range wanted { // a directory comes before its entries
		if !within(name, top) { // a directory above has been renamed
			name = top
		}
		for dir := name; dir != top; {
			if dir = path.Dir(dir); chosen[dir] || !mixed[dir] {
				name = dir
			}
		}
		chosen[name] = true
	}
	if chosen[top] {
		return []string{top}
	}
	return slices.Sorted(maps.Keys(chosen))
}

// rollBack restores each subtree, and sums up the results.
func (u *undoing) rollBack(ctx context.Context, m mountcall.Mount, o history.RestoreOptions) (*restoration, error) {
	results := make([]history.Restored, len(u.subtrees))
	var calls errgroup.Group
	calls.SetLimit(parallelRollbacks)
	for i, name := range u.subtrees {
		calls.Go(func() (err error) {
			results[i], err = history.Restore(ctx, mountcall.Target{Mount: m, Path: name}, o)
			return err
		})
	}
	if err := calls.Wait(); err != nil {
		return nil, err
	}
	r, digest := restorationOf(results...), sha256.New()
	var later, others []change
	for _, done := range results {
		for _, c := range done.Changes {
			item := changeOf(c)
			if item.Later = u.discardsWork(c); item.Later {
				later = append(later, item)
				fmt.Fprintln(digest, item.Path)
			} else {
				others = append(others, item)
			}
		}
	}
	copy(r.Changes, append(later, others...))
	r.Later, r.LaterID = len(later), fmt.Sprintf("%x", digest.Sum(nil))
	return r, nil
}

// discardsWork reports whether a step of the undo takes back more than the restore has done. A path that
// prepare did not see has changed since, unless the step only sets times.
func (u *undoing) discardsWork(c mountcall.RestoreChange) bool {
	return u.later[c.Path] || u.later[c.From] || !u.restored[c.Path] && c.Action != mountcall.Changed
}
