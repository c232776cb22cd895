package main

import (
	"context"
	"fmt"
	"path/filepath"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"github.com/spf13/cobra"
)

// restoreFlags are the flags of dfs restore.
type restoreFlags struct {
	at, to                          string
	remove, partial, dryRun, asJSON bool
}

func newRestore(e *env) *cobra.Command {
	var flags restoreFlags
	cmd := &cobra.Command{
		Use:   "restore PATH",
		Short: "Bring back a file or tree from history",
		Long: `Make PATH what it was at an earlier time, with owners, modes, times, extended attributes, hard
links and holes. The restored files share the stored data, so they take next to no space.

With --at, PATH is changed in place: what it has gained since is removed. With --to, PATH stays as it
is and the old state gets a new name. Without --at, PATH must have been deleted, and comes back as it
was just before.

A restore is new history, and prints the command that undoes it. If it is interrupted, run it again.
Users other than root need permission to read the old files and to write the new ones, which they own.`,
		Example: `  dfs restore /mnt/dfs/src/main.go                    # undelete
  dfs restore --at -10m --dry-run /mnt/dfs/src        # what would change
  dfs restore --at -10m /mnt/dfs/src
  dfs restore --at nightly /mnt/dfs/db --to /mnt/dfs/db.old`,
		Args: needArgs("a path"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := rejectEmptyFlags(cmd, "at", "to"); err != nil {
				return err
			}
			return e.restore(cmd.Context(), args[0], flags)
		},
	}
	cmd.Flags().StringVar(&flags.at, "at", "",
		"the `time` or snapshot to restore (default: just before PATH was deleted)")
	cmd.Flags().StringVar(&flags.to, "to", "", "restore to this new `path` instead of PATH")
	cmd.Flags().BoolVar(&flags.remove, "remove", false, "remove PATH if it did not exist at that time")
	cmd.Flags().BoolVar(&flags.partial, "partial", false, "leave alone what is lost or no longer retained")
	cmd.Flags().BoolVarP(&flags.dryRun, "dry-run", "n", false, "list the changes without making them")
	cmd.Flags().BoolVar(&flags.asJSON, "json", false, "print JSON")
	completeTimes(cmd, "at")
	return cmd
}

func (e *env) restore(ctx context.Context, path string, flags restoreFlags) error {
	target, o, err := e.resolveRestore(ctx, path, flags)
	if err != nil {
		return err
	}
	bar := e.newProgress(inItems, flags.asJSON)
	o.Progress = func(done, total int) { bar.set("restoring", int64(done), int64(total)) }
	result, err := history.Restore(ctx, target, o)
	bar.clear()
	if err != nil {
		return explainRestore(err, target, o, result)
	}
	report := newRestoreReport(target.Mount, result, flags.dryRun)
	if flags.asJSON {
		return e.printJSON(report)
	}
	e.printRestore(report)
	return nil
}

// resolveRestore turns the command line into the arguments of history.Restore.
func (e *env) resolveRestore(
	ctx context.Context, path string, flags restoreFlags,
) (target mountcall.Target, o history.RestoreOptions, err error) {
	o = history.RestoreOptions{Remove: flags.remove, DryRun: flags.dryRun, Partial: flags.partial}
	if target, err = e.findTarget(ctx, path, mountcall.Resolve); err != nil {
		return target, o, err
	}
	switch {
	case target.Time != "" && flags.at != "":
		return target, o, usageError("give the time either in the path or with --at", "there are two times")
	case flags.remove && (flags.to != "" || flags.at == "" && target.Time == ""):
		return target, o, usageError("dfs restore --help", "--remove needs --at, and excludes --to")
	}
	if when := target.Time + flags.at; when != "" {
		if o.At, err = mountcall.ResolveTime(ctx, target, when); err != nil && flags.at != "" {
			return target, o, timeFlagError("at", err)
		} else if err != nil {
			return target, o, err
		}
	}
	if flags.to == "" {
		return target, o, nil
	}
	to, err := e.findTarget(ctx, flags.to, mountcall.Resolve)
	switch {
	case err != nil:
	case to.Time != "":
		err = hint.Add(errs.New(errs.ReadOnly, "%s is in history, which is read-only", flags.to),
			"give --to a present path")
	case to.Mount != target.Mount:
		err = hint.Add(errs.New(errs.CrossDevice, "%s and %s are in different mounts", path, flags.to),
			"name both below %s, or copy with cp -a", target.Mount.Dir)
	}
	o.To = to.Path
	return target, o, err
}

// explainRestore says how to go on after a restore that failed once it had begun.
func explainRestore(err error, t mountcall.Target, o history.RestoreOptions, result history.Restored) error {
	if result.Before == 0 {
		return err
	}
	again := "dfs restore --at " + mountcall.FormatTime(result.At)
	if o.Remove {
		again += " --remove"
	}
	if o.Partial {
		again += " --partial"
	}
	if again += " " + hint.Quote(t.Abs()); o.To != "" {
		again += " --to " + hint.Quote(filepath.Join(t.Mount.Dir, o.To))
	}
	if result.Undo == "" {
		return hint.Add(err, "to finish the restore: %s", again)
	}
	return hint.Add(err, "to finish the restore: %s; to undo it: %s", again, result.Undo)
}

// restoreReport is the JSON output of dfs restore.
type restoreReport struct {
	pathJSON                 // the highest path that is restored
	At       string          `json:"at"`
	Fuller   string          `json:"fuller_at,omitempty"` // see mountcall.RestoreReply
	DryRun   bool            `json:"dry_run"`
	Changes  []restoreChange `json:"changes"`
	Bytes    int64           `json:"bytes"`          // of restored contents
	Copied   int64           `json:"copied_bytes"`   // the part of them that could not be shared
	Reduced  int             `json:"reduced"`        // files without their old owner, group or mode
	Purged   int             `json:"purged"`         // files that are left out
	Lost     int             `json:"lost,omitempty"` // likewise
	Expired  []pathJSON      `json:"expired,omitempty"`
	Undo     string          `json:"undo,omitempty"`
}

type restoreChange struct {
	Action mountcall.Action `json:"action"`
	pathJSON
	Dir bool `json:"directory,omitempty"`
}

func newRestoreReport(m mountcall.Mount, r history.Restored, dryRun bool) restoreReport {
	abs := func(path string) pathJSON { return newPathJSON(filepath.Join(m.Dir, path)) }
	report := restoreReport{
		pathJSON: abs(r.Top), At: r.At.String(), DryRun: dryRun, Changes: []restoreChange{},
		Bytes: r.Bytes, Copied: r.Copied, Reduced: r.Reduced, Purged: r.Purged, Lost: r.Lost, Undo: r.Undo,
	}
	for _, c := range r.Changes {
		report.Changes = append(report.Changes, restoreChange{c.Action, abs(c.Path), c.Dir})
	}
	for _, path := range r.Expired {
		report.Expired = append(report.Expired, abs(path))
	}
	if r.Fuller != 0 {
		report.Fuller = r.Fuller.String()
	}
	return report
}

func (e *env) printRestore(r restoreReport) {
	path, at := describe.Path(r.Path), r.At
	for _, p := range r.Expired {
		e.say("skipped %s: that moment is not retained for it", describe.Path(p.Path))
	}
	if r.Fuller != "" {
		e.say("more entries were removed shortly before; to restore those too, give --at %s", r.Fuller)
	}
	if r.Purged > 0 {
		e.say("left out %s whose contents were purged", describe.Count(r.Purged, "file"))
	}
	if r.Lost > 0 {
		e.say("left out %s whose contents are lost; see dfs lost", describe.Count(r.Lost, "file"))
	}
	switch {
	case len(r.Changes) > 0:
	case r.Purged+r.Lost+len(r.Expired) > 0:
		e.print("nothing else to restore in %s as of %s\n", path, at)
		return
	default:
		e.print("nothing to restore: %s is as it was at %s\n", path, at)
		return
	}
	counts := map[mountcall.Action]int{}
	for _, c := range r.Changes {
		if counts[c.Action]++; c.Dir {
			c.Path += "/"
		}
		if r.DryRun {
			e.print("%-8s  %s\n", c.Action, describe.Path(c.Path))
		}
	}
	summary := fmt.Sprintf("%s as of %s: %d added, %d modified, %d removed, %s", path, at, counts[mountcall.Added],
		counts[mountcall.Modified]+counts[mountcall.Changed], counts[mountcall.Removed], describe.Bytes(r.Bytes))
	switch {
	case r.DryRun:
		e.print("would restore %s\n", summary)
	case r.Copied > 0:
		e.print("restored %s, of which %s had to be copied\n", summary, describe.Bytes(r.Copied))
	default:
		e.print("restored %s\n", summary)
	}
	if r.Reduced > 0 {
		e.say("only root can restore the old owner, group or mode of %d of the files", r.Reduced)
	}
	if r.Undo != "" {
		e.print("to undo: %s\n", r.Undo)
	}
}
