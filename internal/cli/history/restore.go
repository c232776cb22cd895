package history

import (
	"context"
	"errors"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// RestoreOptions says what Restore does. The zero value undeletes.
type RestoreOptions struct {
	At hlc.Timestamp // the moment to restore; 0 to undelete
	// To is where to put the restored files: a path that does not exist, relative to the target's
	// Mount.Dir. If it is "", they replace the target, and what the target has gained since is
	// removed.
	To     string
	From   string // the path that a file had at At, if the caller knows that it was not the target
	Remove bool   // remove the target if it did not exist at At, instead of failing
	DryRun bool   // only report the changes
	// Partial leaves alone the paths whose history has been discarded, instead of failing. That is
	// always done in a directory below the target that has a retention rule.
	Partial bool
	// Since, with an At of 0, undeletes all that was removed from that moment on.
	Since hlc.Timestamp
	// Until, with an At of 0, ignores what was removed after that moment.
	Until hlc.Timestamp
	Force bool // change files on which a program holds a lock, instead of failing with errs.Busy
	Touch bool // give the present time to each file whose path gets other contents
	// Progress, if not nil, is called with the steps done and their total.
	Progress func(done, total int)

	// See mountcall.RestoreRequest.
	unchangedSince hlc.Timestamp
	spare          []string
}

// Restored is the outcome of Restore.
type Restored struct {
	mountcall.RestoreReply // with all changes
	// Undo reverses the changes. It is nil if there were none.
	Undo *Undo
}

// Restore makes a file or tree what it was at a retained moment, sharing the stored data. When it
// returns nil, the changes are durable. If nothing had the path then, it follows renames as Log does.
//
// Bad input changes nothing. It fails with errs.NotFound, errs.Exists, errs.AccessDenied,
// errs.NotPermitted, errs.ReadOnly, errs.OverQuota, errs.Busy, or as mountcall.ResolveTime does. After any
// other failure the call can be repeated, and the result has an Undo if the target may have
// changed.
func Restore(ctx context.Context, t mountcall.Target, o RestoreOptions) (Restored, error) {
	result, err := restore(ctx, t, o)
	if err == nil || !result.New { // a new tree gets its name last, so a failure leaves nothing to undo
		result.Undo = newUndo(ctx, t.Mount, result, o.Touch)
	}
	return result, err
}

// restore is Restore without the Undo.
func restore(ctx context.Context, t mountcall.Target, o RestoreOptions) (Restored, error) {
	var result Restored
	var fs unix.Statfs_t
	if !o.DryRun && unix.Statfs(t.Mount.Dir, &fs) == nil && fs.Flags&unix.ST_RDONLY != 0 {
		return result, hint.Add(errs.New(errs.ReadOnly, "%s is mounted read-only", t.Mount.Dir),
			"restore through a writable mount")
	}
	add := func(part mountcall.RestoreReply) error {
		part.Changes = append(result.Changes, part.Changes...)
		part.Expired = append(result.Expired, part.Expired...)
		part.Overwritten = append(result.Overwritten, part.Overwritten...)
		result.RestoreReply = part
		if o.Progress != nil && part.Before != 0 {
			o.Progress(part.Done, part.Total)
		}
		return nil
	}
	req := mountcall.RestoreRequest{
		Path: t.Path, Followed: t.Followed(), At: o.At, To: o.To, Remove: o.Remove, DryRun: o.DryRun, Partial: o.Partial,
		From: o.From, Since: o.Since, Until: o.Until, Force: o.Force, Touch: o.Touch,
		UnchangedSince: o.unchangedSince, Spare: o.spare,
	}
	last, err := mountcall.Restore.Stream(ctx, t.Mount, req, add)
	if errors.Is(err, errs.NotFound) && o.At != 0 && result.At == 0 && o.From == "" {
		req.From = formerPath(ctx, t, o.At)
		req.Followed = 0
		if req.From != "" {
			last, err = mountcall.Restore.Stream(ctx, t.Mount, req, add)
		}
	}
	if err == nil {
		err = add(last)
	}
	return result, err
}

// Command returns the shell command that restores a target with these options.
func (o RestoreOptions) Command(t mountcall.Target) string {
	words := []string{"dfs", "restore"}
	add := func(given bool, flag ...string) {
		if given {
			words = append(words, flag...)
		}
	}
	target := t
	if depth := t.Followed(); depth > 0 {
		target.Path = path.Join(slices.Insert(strings.Split(t.Path, "/"), depth, "@t="+mountcall.FormatTime(o.At))...)
	} else {
		add(o.At != 0, "--at", mountcall.FormatTime(o.At))
	}
	add(o.Since != 0, "--since", mountcall.FormatTime(o.Since))
	add(o.Until != 0, "--until", mountcall.FormatTime(o.Until))
	add(o.Remove, "--remove")
	add(o.Partial, "--partial")
	add(o.Force, "--force")
	add(o.Touch, "--touch")
	words = append(words, hint.Quote(target.Abs()))
	add(o.To != "", "--to", hint.Quote(mountcall.Target{Mount: t.Mount, Path: o.To}.Abs()))
	return strings.Join(words, " ")
}

// formerPath returns the path that a present file had at a moment. It returns "" for a directory,
// and unless the file has existed ever since.
func formerPath(ctx context.Context, t mountcall.Target, at hlc.Timestamp) string {
	if info, err := os.Lstat(t.Abs()); err != nil || info.IsDir() {
		return ""
	}
	log, _ := Log(ctx, t, LogOptions{Since: at + 1})
	events := log.Events
	gap := func(e mountcall.Event) bool { return e.Old == nil || e.New == nil }
	if len(events) == 0 || slices.ContainsFunc(events, gap) {
		return ""
	}
	return events[len(events)-1].Old.Path
}
