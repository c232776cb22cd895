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
	"dfs/internal/leaf/ids"

	"github.com/spf13/cobra"
)

// restoreFlags are the flags of dfs restore.
type restoreFlags struct {
	at, since, until, to, undo, discard           string
	remove, partial, force, touch, dryRun, asJSON bool
}

func newRestore(e *env) *cobra.Command {
	var flags restoreFlags
	cmd := &cobra.Command{
		Use:   "restore PATH",
		Short: "Bring back a file or tree from history",
		Long: `Make PATH what it was at an earlier time, with owners, modes, times, extended attributes, hard
links and holes. The restored files share the stored data, so they take next to no space.

Without --at, the command undeletes: it brings back what the last deletion at or below PATH removed,
each path as it last was, and changes nothing that exists. With --at, PATH is rolled back: what it
has gained since is removed. With --to, PATH stays as it is and the old state gets a new name.

A rollback undoes a rename by a rename, and changes no file outside PATH through a hard link. It
refuses to change a file that a program has locked. Files get their old times back, so make(1) would
keep what it built from the discarded versions: give --touch for sources.

A restore is new history, and prints the command that undoes it. That command spares later work in
other paths, and refuses to discard later work in the restored paths unless you repeat it with --discard.

The last changes of a program such as cp -a reach history a little later than the program ends. If the time
lacks such changes, the command changes nothing, and names the first moment that has them. If the time lacks
only writes to files that were still open, the command warns and goes on.

If a restore is interrupted, run it again.
Users other than root need permission to read the old files and to write the new ones, which they own.`,
		Example: `  dfs restore /mnt/dfs/src/main.go                    # undelete
  dfs restore --since -1h /mnt/dfs/src                # undelete all of the last hour
  dfs restore --at -10m --dry-run /mnt/dfs/src        # what would change
  dfs restore --at -10m --touch /mnt/dfs/src
  dfs restore --at nightly /mnt/dfs/db --to /mnt/dfs/db.old`,
		Args: needArgs("a path"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := rejectEmptyFlags(cmd, "at", "since", "until", "to", "undo", "discard"); err != nil {
				return err
			}
			if flags.undo != "" || flags.discard != "" {
				return e.undoRestore(cmd.Context(), args[0], flags)
			}
			return e.restore(cmd.Context(), args[0], flags)
		},
	}
	cmd.Flags().StringVar(&flags.at, "at", "", "the `time` or snapshot to roll back to (default: undelete)")
	cmd.Flags().StringVar(&flags.since, "since", "", "undelete all that was removed since this `time` or snapshot")
	cmd.Flags().StringVar(&flags.until, "until", "", "undelete nothing that was removed after this `time` or snapshot")
	cmd.Flags().StringVar(&flags.to, "to", "", "restore to this new `path` instead of PATH")
	cmd.Flags().StringVar(&flags.undo, "undo", "", "undo the restore that has printed this `span` of time")
	cmd.Flags().StringVar(&flags.discard, "discard", "", "with --undo, also discard the later work that has this `id`")
	cmd.Flags().BoolVar(&flags.remove, "remove", false, "remove PATH if it did not exist at that time")
	cmd.Flags().BoolVar(&flags.partial, "partial", false,
		"leave alone what is lost, unreadable or no longer retained, and accept a time that lacks calls")
	cmd.Flags().BoolVar(&flags.force, "force", false, "change files even if a program has locked them")
	cmd.Flags().BoolVar(&flags.touch, "touch", false, "give the present time to the files that change, for make")
	cmd.Flags().BoolVarP(&flags.dryRun, "dry-run", "n", false, "list the changes without making them")
	cmd.Flags().BoolVar(&flags.asJSON, "json", false, "print JSON")
	completeTimes(cmd, "at", "since", "until")
	return cmd
}

func (e *env) restore(ctx context.Context, path string, flags restoreFlags) error {
	target, o, err := e.resolveRestore(ctx, path, flags)
	if err != nil {
		return err
	}
	late, err := history.CheckLag(ctx, target, o)
	if err != nil {
		return err
	}
	e.warnOfLag(late)
	bar := e.newProgress(inItems, flags.asJSON)
	o.Progress = func(done, total int) { bar.set("restoring", int64(done), int64(total)) }
	result, err := history.Restore(ctx, target, o)
	bar.clear()
	if err != nil {
		return explainRestore(err, target, o, result)
	}
	report := newRestoreReport(target.Mount, result, flags.dryRun)
	report.Later = newLagJSON(late.Lag)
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
	o = history.RestoreOptions{
		Remove: flags.remove, DryRun: flags.dryRun, Partial: flags.partial, Force: flags.force, Touch: flags.touch,
	}
	if target, err = e.findTarget(ctx, path, mountcall.Resolve); err != nil {
		return target, o, err
	}
	switch {
	case target.Time != "" && flags.at != "":
		return target, o, usageError("give the time either in the path or with --at", "there are two times")
	case flags.remove && (flags.to != "" || flags.at == "" && target.Time == ""):
		return target, o, usageError("dfs restore --help", "--remove needs --at, and excludes --to")
	case flags.since+flags.until != "" && target.Time+flags.at != "":
		return target, o, usageError("dfs restore --help", "--since and --until undelete, and exclude a time to roll back to")
	}
	if flags.since != "" {
		if o.Since, err = mountcall.ResolveBound(ctx, target, flags.since); err != nil {
			return target, o, timeFlagError("since", err)
		}
	}
	if flags.until != "" {
		if o.Until, err = mountcall.ResolveBound(ctx, target, flags.until); err != nil {
			return target, o, timeFlagError("until", err)
		}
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
	if d := result.Deletion; d != nil && !result.New {
		o.Since = d.First // what is left of the deletion may no longer be the last one
	}
	advice := "to finish the restore: " + o.Command(t)
	if result.Undo != nil {
		advice += "; to undo it: " + result.Undo.Command()
	}
	if first := hint.Of(err); first != "" {
		advice = first + "; " + advice
	}
	return hint.Add(err, "%s", advice)
}

// restoreReport is the JSON output of dfs restore.
type restoreReport struct {
	pathJSON                 // the highest path that is restored
	At       string          `json:"at"`
	Deletion *deletionReport `json:"deletion,omitempty"`
	DryRun   bool            `json:"dry_run"`
	Changes  []restoreChange `json:"changes"`
	Bytes    int64           `json:"bytes"`          // of restored contents
	Copied   int64           `json:"copied_bytes"`   // the part of them that could not be shared
	Reduced  int             `json:"reduced"`        // files without their old owner, group or mode
	Split    int             `json:"split"`          // copies in place of hard links
	Purged   int             `json:"purged"`         // files that are left out
	Lost     int             `json:"lost,omitempty"` // likewise
	Closed   int             `json:"unreadable,omitempty"`
	Expired  []pathJSON      `json:"expired,omitempty"`
	Later    *lagJSON        `json:"later,omitempty"`
	Undo     string          `json:"undo,omitempty"`
	Discard  string          `json:"discard,omitempty"` // the argument of --discard for the changes that are Later
}

type restoreChange struct {
	Action mountcall.Action `json:"action"`
	pathJSON
	Dir   bool      `json:"directory,omitempty"`
	From  *pathJSON `json:"from,omitempty"`  // the path before a rename
	At    string    `json:"at,omitempty"`    // the moment from which an undelete takes the path
	Later bool      `json:"later,omitempty"` // an undo discards later work here
}

// deletionReport is a mountcall.Deletion.
type deletionReport struct {
	First string `json:"first"`
	Last  string `json:"last"`
	authorJSON
	Reused       int    `json:"reused"`
	Earlier      int    `json:"earlier"`
	EarlierSince string `json:"earlier_since,omitempty"`
	Others       int    `json:"others"`

	node ids.NodeID
}

func newRestoreReport(m mountcall.Mount, r history.Restored, dryRun bool) restoreReport {
	abs := func(path string) pathJSON { return newPathJSON(filepath.Join(m.Dir, path)) }
	report := restoreReport{
		pathJSON: abs(r.Top), At: r.At.String(), DryRun: dryRun, Changes: []restoreChange{},
		Bytes: r.Bytes, Copied: r.Copied, Reduced: r.Reduced, Split: r.Split, Purged: r.Purged, Lost: r.Lost,
		Closed: r.Closed, Undo: r.Undo.Command(),
	}
	for _, c := range r.Changes {
		change := restoreChange{Action: c.Action, pathJSON: abs(c.Path), Dir: c.Dir}
		if c.From != "" {
			change.From = new(abs(c.From))
		}
		if c.At != 0 {
			change.At = c.At.String()
		}
		report.Changes = append(report.Changes, change)
	}
	for _, path := range r.Expired {
		report.Expired = append(report.Expired, abs(path))
	}
	if d := r.Deletion; d != nil {
		report.Deletion = &deletionReport{
			First: d.First.String(), Last: d.Last.String(), Reused: d.Reused, Earlier: d.Earlier, Others: d.Others,
			authorJSON: newAuthorJSON(d.Author, describe.Owner), node: d.Author.Node,
		}
		if d.Earlier > 0 {
			report.Deletion.EarlierSince = d.EarlierSince.String()
		}
	}
	return report
}

// maxUndeletedShown is the number of paths that an undelete lists, unless it is a dry run.
const maxUndeletedShown = 20

// printOmissions says what a restore leaves out.
func (e *env) printOmissions(r restoreReport) {
	for _, p := range r.Expired {
		e.say("skipped %s: that moment is not retained for it", describe.Path(p.Path))
	}
	if r.Purged > 0 {
		e.say("left out %s whose contents were purged", describe.Count(r.Purged, "file"))
	}
	if r.Lost > 0 {
		e.say("left out %s whose contents are lost; see dfs lost", describe.Count(r.Lost, "file"))
	}
	if r.Closed > 0 {
		e.say("left out %s that you may not read", describe.Count(r.Closed, "path"))
	}
	if r.Reduced > 0 {
		e.say("only root can restore the old owner, group or mode of %d of the files", r.Reduced)
	}
	if r.Split > 0 {
		e.say("separated %s from hard links outside the path or across a quota", describe.Count(r.Split, "file"))
	}
	d := r.Deletion
	if d == nil {
		return
	}
	if d.Reused > 0 {
		e.say("left out %s that a newer file has taken; see dfs log", describe.Count(d.Reused, "path"))
	}
	if d.Others > 0 {
		e.say("left out %s that programs removed in the course of their work; see dfs log --deleted",
			describe.Count(d.Others, "path"))
	}
	if d.Earlier > 0 {
		e.say("left out %s that earlier deletions removed; to undelete those too, give --since %s",
			describe.Count(d.Earlier, "path"), d.EarlierSince)
	}
}

// printChanges lists the changes of a dry run, and the first ones of an undelete.
func (e *env) printChanges(r restoreReport) {
	if !r.DryRun && r.Deletion == nil {
		return
	}
	for i, c := range r.Changes {
		if i == maxUndeletedShown && !r.DryRun {
			e.print("and %d more\n", len(r.Changes)-i)
			return
		}
		suffix := ""
		from := ""
		if c.Dir {
			suffix = "/"
		}
		if c.From != nil {
			from = describe.Path(c.From.Path+suffix) + " -> "
		}
		e.print("%-8s  %s%s\n", c.Action, from, describe.Path(c.Path+suffix))
	}
}

// summary says what a restore with changes brings back.
func (r restoreReport) summary() string {
	counts := map[mountcall.Action]int{}
	for _, c := range r.Changes {
		counts[c.Action]++
	}
	path := describe.Path(r.Path)
	size := describe.Bytes(r.Bytes)
	if d := r.Deletion; d != nil {
		how := "at " + d.Last
		if d.First != d.Last {
			how = fmt.Sprintf("from %s to %s", d.First, d.Last)
		}
		if d.UID != nil {
			how = fmt.Sprintf("by %s on %s %s", d.User, d.node.Name(), how)
		}
		return fmt.Sprintf("%s: %s deleted %s, %s", path, describe.Count(counts[mountcall.Added], "path"), how, size)
	}
	renamed := ""
	if n := counts[mountcall.Renamed]; n > 0 {
		renamed = fmt.Sprintf(" %d renamed,", n)
	}
	return fmt.Sprintf("%s as of %s: %d added, %d modified,%s %d removed, %s", path, r.At, counts[mountcall.Added],
		counts[mountcall.Modified]+counts[mountcall.Changed], renamed, counts[mountcall.Removed], size)
}

func (e *env) printRestore(r restoreReport) {
	e.printChanges(r)
	e.printOmissions(r)
	switch path, summary := describe.Path(r.Path), r.summary(); {
	case len(r.Changes) == 0 && r.Purged+r.Lost+r.Closed+len(r.Expired) > 0:
		e.print("nothing else to restore in %s as of %s\n", path, r.At)
	case len(r.Changes) == 0:
		e.print("nothing to restore: %s is as it was at %s\n", path, r.At)
	case r.DryRun:
		e.print("would restore %s\n", summary)
	case r.Copied > 0:
		e.print("restored %s, of which %s had to be copied\n", summary, describe.Bytes(r.Copied))
	default:
		e.print("restored %s\n", summary)
	}
	if r.Undo != "" {
		e.print("to undo: %s\n", r.Undo)
	}
}
