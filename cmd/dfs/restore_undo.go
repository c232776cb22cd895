package main

import (
	"context"
	"errors"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/hint"
)

// undoRestore runs dfs restore --undo.
func (e *env) undoRestore(ctx context.Context, path string, flags restoreFlags) error {
	u, err := e.resolveUndo(ctx, path, flags)
	if err != nil {
		return err
	}
	bar := e.newProgress(inItems, flags.asJSON)
	done, err := u.Run(ctx, history.UndoOptions{
		DryRun: flags.dryRun, Force: flags.force, Discard: flags.discard,
		Progress: func(done, total int) { bar.set("undoing", int64(done), int64(total)) },
	})
	bar.clear()
	for _, work := range done.Overwritten {
		e.say("may have overwritten %s", describe.Path(u.PathOf(work)))
	}
	refused := errors.Is(err, history.ErrLaterWork)
	if err != nil && !refused {
		return err
	}
	report := newRestoreReport(u.Top.Mount, done.Restored, flags.dryRun)
	for i := range done.Later {
		report.Changes[i].Later = true
		report.Discard = done.LaterID
		repeated := i > 0 && report.Changes[i].Path == report.Changes[i-1].Path // renamed and modified
		if !repeated && (refused || flags.dryRun && !flags.asJSON) {
			e.say("would discard later work in %s", describe.Path(report.Changes[i].Path))
		}
	}
	switch {
	case refused:
		command := u.Command() + " --discard " + done.LaterID
		if flags.force {
			command += " --force"
		}
		return hint.Add(err, "to discard that work too: %s", command)
	case flags.asJSON:
		return e.printJSON(report)
	case len(report.Changes) == 0:
		e.printOmissions(report)
		e.print("nothing to undo in %s\n", describe.Path(report.Path))
	default:
		e.printRestore(report)
	}
	return nil
}

// resolveUndo is the inverse of history.Undo.Command.
func (e *env) resolveUndo(ctx context.Context, path string, flags restoreFlags) (u history.Undo, err error) {
	const advice = "use the command that the restore has printed"
	before, after, isSpan := strings.Cut(flags.undo, "..")
	if !isSpan || before == "" {
		return u, usageError(advice, "an undo needs --undo with a span of time")
	}
	if flags.at+flags.since+flags.until+flags.to != "" || flags.remove {
		return u, usageError(advice, "--undo excludes --at, --since, --until, --to and --remove")
	}
	u = history.Undo{Touch: flags.touch, Partial: flags.partial}
	if u.Top, err = e.findTarget(ctx, path, mountcall.Resolve); err != nil {
		return u, err
	}
	if u.Top.Time != "" {
		return u, usageError(advice, "--undo needs a present path")
	}
	if u.Before, err = mountcall.ResolveTime(ctx, u.Top, before); err != nil {
		return u, timeFlagError("undo", err)
	}
	if after == "" {
		return u, nil
	}
	if u.After, err = mountcall.ResolveTime(ctx, u.Top, after); err != nil {
		return u, timeFlagError("undo", err)
	}
	if u.After < u.Before {
		return u, usageError(advice, "the span of --undo ends before it begins")
	}
	return u, nil
}
