package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"

	"github.com/spf13/cobra"
)

// diffFlags are the flags of dfs diff.
type diffFlags struct {
	from, to      string
	patch, asJSON bool
}

func newDiff(e *env) *cobra.Command {
	var flags diffFlags
	cmd := &cobra.Command{
		Use:   "diff --from TIME [--to TIME] DIR",
		Short: "List what differs in a directory between two moments",
		Long: `List the paths below DIR that differ between two retained moments, given in either order. DIR may
also be a file, and need not exist any more.

Each line has one of added, removed, modified (the contents or the type), renamed and changed
(attributes only), and the path relative to DIR. Everything in an added or removed directory is
listed. The entries of a renamed directory are listed only if they changed too.

The comparison uses the index, and does not read unchanged files. Directories that you cannot read,
then or now, are skipped with a warning. The exit code is 0 whether or not anything differs.
It is 1 if the contents of a file are lost at one of the moments; such a file is marked (lost).

The command warns if calls below DIR had returned by one of the times, but took effect later.`,
		Example: `  dfs diff --from -1h /mnt/dfs/src
  dfs diff --from monday --to tuesday /mnt/dfs      # two snapshots
  dfs diff -p --from 2026-11-22T10:42 /mnt/dfs/etc
  dfs diff --json --from -1d /mnt/dfs | jq -r '.changes[] | select(.action == "removed").path'`,
		Args: needArgs("a directory"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := rejectEmptyFlags(cmd, "from", "to"); err != nil {
				return err
			}
			return e.diff(cmd.Context(), args[0], flags)
		},
	}
	cmd.Flags().StringVar(&flags.from, "from", "", "the first `time` or snapshot")
	cmd.Flags().StringVar(&flags.to, "to", "", "the second `time` or snapshot (default: now)")
	cmd.Flags().BoolVarP(&flags.patch, "patch", "p", false, "show the changed lines of text files")
	cmd.Flags().BoolVar(&flags.asJSON, "json", false, "print JSON")
	completeTimes(cmd, "from", "to")
	return cmd
}

func (e *env) diff(ctx context.Context, path string, flags diffFlags) error {
	target, err := e.findTarget(ctx, path, mountcall.ResolveDir)
	switch {
	case err != nil:
		return err
	case flags.from == "" && target.Time == "":
		return usageError("dfs diff --from -1h "+hint.Quote(path), "dfs diff needs --from")
	case flags.from == "":
		flags.from = target.Time
	case flags.to == "":
		flags.to = target.Time
	}
	from, err := mountcall.ResolveTime(ctx, target, flags.from)
	if err != nil {
		return timeFlagError("from", err)
	}
	to, err := mountcall.ResolveTime(ctx, target, flags.to)
	if err != nil {
		return timeFlagError("to", err)
	}
	later, err := e.findLags(ctx, target, givenTime{flags.from, from}, givenTime{flags.to, to})
	if err != nil {
		return err
	}
	result, err := history.Diff(ctx, target, from, to)
	if err != nil {
		return err
	}
	p := newHistoryPrinter(e, target, func(yield func(*mountcall.State) bool) {
		for _, c := range result.Changes {
			if !yield(c.Old) || !yield(c.New) {
				return
			}
		}
	})
	if p.base == target.Path {
		p.bases = map[hlc.Timestamp]string{from: result.FromPath, to: result.ToPath}
	}
	for _, path := range result.Skipped {
		e.say("skipped %s: permission denied", describe.Path(p.relative(path)))
	}
	for _, path := range result.Expired {
		e.say("skipped %s: one of the moments is not retained for it", describe.Path(p.relative(path)))
	}
	if flags.asJSON {
		out := p.diffJSON(ctx, from, to, result, flags.patch)
		out.Later = later
		return cmp.Or(e.printJSON(out), checkCompared(result.Changes))
	}
	for _, c := range result.Changes {
		var fields string
		if c.Action != mountcall.Modified && len(c.Fields) > 0 || slices.Contains(c.Fields, "type") {
			fields = "  (" + strings.Join(c.Fields, ", ") + ")"
		}
		if hasLostSide(c) {
			fields += "  (lost)"
		}
		e.print("%-8s  %s%s\n", c.Action, p.subject(c.Action, c.Old, c.New), fields)
		if flags.patch {
			p.printPatch(p.changePatch(c))
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return checkCompared(result.Changes)
}

func hasLostSide(c mountcall.Change) bool {
	return c.Old != nil && c.Old.Lost || c.New != nil && c.New.Lost
}

// checkCompared fails if the contents of a listed file are lost at one of the moments.
func checkCompared(changes []mountcall.Change) error {
	if !slices.ContainsFunc(changes, hasLostSide) {
		return nil
	}
	return hint.Add(errs.New(errs.IO, "the comparison is incomplete: the contents of some files are lost"),
		"dfs lost DIR/@t=TIME lists those of one moment")
}

func (p *historyPrinter) changePatch(c mountcall.Change) string {
	if c.Action == mountcall.Changed || c.Action == mountcall.Renamed && !slices.Contains(c.Fields, "contents") {
		return ""
	}
	return p.patch(c.Old, c.New)
}

// diffJSON is the output of dfs diff --json.
type diffJSON struct {
	From    string       `json:"from"`
	To      string       `json:"to"`
	Changes []changeJSON `json:"changes"`
	Skipped []pathJSON   `json:"skipped,omitempty"`
	Expired []pathJSON   `json:"expired,omitempty"`
	Later   []*lagJSON   `json:"later,omitempty"`
}

type changeJSON struct {
	Action mountcall.Action `json:"action"`
	pathJSON
	Fields []string   `json:"fields,omitempty"`
	Old    *stateJSON `json:"old,omitempty"`
	New    *stateJSON `json:"new,omitempty"`
	Patch  string     `json:"patch,omitempty"`
}

func (p *historyPrinter) diffJSON(
	ctx context.Context, from, to hlc.Timestamp, result mountcall.DiffReply, patch bool,
) diffJSON {
	out := diffJSON{From: from.String(), To: to.String(), Changes: []changeJSON{}}
	for _, c := range result.Changes {
		j := changeJSON{
			Action: c.Action, pathJSON: newPathJSON(p.statePath(cmp.Or(c.New, c.Old))), Fields: c.Fields,
			Old: p.stateJSON(c.Old), New: p.stateJSON(c.New),
		}
		if patch && ctx.Err() == nil {
			j.Patch = p.changePatch(c)
		}
		out.Changes = append(out.Changes, j)
	}
	for _, path := range result.Skipped {
		out.Skipped = append(out.Skipped, newPathJSON(p.relative(path)))
	}
	for _, path := range result.Expired {
		out.Expired = append(out.Expired, newPathJSON(p.relative(path)))
	}
	return out
}
