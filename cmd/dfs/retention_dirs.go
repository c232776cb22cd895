package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/retention"

	"github.com/spf13/cobra"
)

// keepFlag is how long a directory keeps versions: a duration, "none" or "cluster".
type keepFlag time.Duration

// Set implements pflag.Value.
func (k *keepFlag) Set(text string) error {
	d, err := retention.ParseKeep(text)
	*k = keepFlag(d)
	return err
}

// String implements pflag.Value. It is empty, because there is no default.
func (k *keepFlag) String() string { return "" }

// Type implements pflag.Value.
func (k *keepFlag) Type() string { return "time" }

func newRetentionUnset(e *env, asJSON *bool) *cobra.Command {
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "unset DIR",
		Short: "Remove the retention of a directory",
		Long: `Let a directory follow the nearest rule above it again, or the cluster's policy. What was discarded
does not come back.`,
		Example:           "  dfs retention unset /mnt/dfs/scratch",
		Args:              needArgs("a directory"),
		ValidArgsFunction: completeOneDir,
		RunE: func(cmd *cobra.Command, args []string) error {
			return e.changeKeep(cmd.Context(), args[0], history.KeepChange{Remove: true}, discard, *asJSON)
		},
	}
	discard.addTo(cmd)
	return cmd
}

// changeKeep changes the rule of a directory, or shows what that would do.
func (e *env) changeKeep(
	ctx context.Context, dir string, change history.KeepChange, flags discardFlags, asJSON bool,
) error {
	t, err := e.dirOrMount(ctx, []string{dir})
	if err != nil {
		return err
	}
	var p *history.KeepPreview
	dryRun := flags.dryRun
	effect, err := e.propose(ctx, flags, func(consent control.Consent) (control.Decision, string, error) {
		change.Consent = consent
		outcome, err := await(ctx, e, t.Mount.Source, func() (history.KeepOutcome, error) {
			return history.SetKeep(ctx, t, change)
		})
		p = outcome.Preview
		if p == nil {
			return outcome.Decision, "", err
		}
		for i := range p.Losses {
			p.Losses[i].Path = placeIn(t.Mount, p.Losses[i].Path)
		}
		return outcome.Decision, previewText(p), err
	})
	switch {
	case err != nil:
		return err
	case asJSON:
		out := struct {
			Path   string `json:"path"`
			Keep   string `json:"keep,omitempty"`
			DryRun bool   `json:"dry_run"`
			*history.KeepPreview
		}{t.Abs(), describe.Keep(change.Keep), dryRun, p}
		if change.Remove {
			out.Keep = ""
		}
		return e.printJSON(out)
	case dryRun:
		e.print("%s", effect)
	case change.Remove:
		e.say("removed the retention of %s", describe.Path(dir))
	case change.Keep == 0:
		e.say("%s keeps no history, apart from snapshots", describe.Path(dir))
	case change.Keep == retention.Forever:
		e.say("%s keeps history by the policy of the cluster", describe.Path(dir))
	default:
		e.say("%s keeps history for at most %s, apart from snapshots", describe.Path(dir), describe.Keep(change.Keep))
	}
	return nil
}

// maxLosses is how many files previewText names.
const maxLosses = 20

func previewText(p *history.KeepPreview) string {
	var b strings.Builder
	largest := slices.Clone(p.Losses)
	slices.SortStableFunc(largest, func(a, b history.Loss) int { return cmp.Compare(b.Frees, a.Frees) })
	for i, l := range largest[:min(len(largest), maxLosses)] {
		if i == 0 {
			fmt.Fprintf(&b, "%10s  PATH\n", "FREES")
		}
		fmt.Fprintf(&b, "%10s  %s\n", describe.Bytes(l.Frees), markDeleted(l.Path, l.Deleted))
	}
	if more := len(p.Losses) - maxLosses; more > 0 {
		fmt.Fprintf(&b, "%10s  and %d more; --json lists all\n", "", more)
	}
	dirs := strings.Replace(describe.Count(p.Dirs, "directory"), "ys", "ies", 1)
	fmt.Fprintf(&b, "would discard versions of %s and %s, and free %s\n", describe.Count(p.Files, "file"), dirs,
		describe.Bytes(p.Frees))
	if p.Held > 0 {
		fmt.Fprintf(&b, "another %s would stay for snapshots or for other files that share it\n",
			describe.Bytes(p.Held))
	}
	if p.Spared > 0 {
		fmt.Fprintf(&b, "would spare the history of %s with another owner, another rule or a name elsewhere\n",
			describe.Count(p.Spared, "file"))
	}
	return b.String()
}
