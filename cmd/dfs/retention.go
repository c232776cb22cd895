package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/hlc"
	"dfs/internal/retention"

	"github.com/spf13/cobra"
)

func newRetention(e *env) *cobra.Command {
	var data string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "retention",
		Short: "Show or change history retention",
		Long: `Show the retention policy: every moment for some time, then one per hour, then one per day. A name
like @t=-3d shows the latest retained moment at or before that time.

Snapshots are retained regardless of the policy. Create and remove them with mkdir and rmdir in
MOUNT/@snapshots.

History also has a space budget, for the cluster and for each quota directory. The table shows how
much history each producer has, and whether it was thinned or is refused. A producer is a quota
directory, or else the owner of the files.`,
		Example: `  dfs retention
  dfs retention set --all 24h --hourly 7d --daily 30d
  dfs retention set --all forever`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			r, err := e.getRetention(cmd.Context(), data)
			if err != nil {
				return err
			}
			resp, err := e.askNode(cmd.Context(), data, control.Request{Command: control.CommandHistory})
			if err != nil {
				return err
			}
			if !asJSON {
				e.print("%s", retentionText(r, resp.History))
				return nil
			}
			enc := json.NewEncoder(e.stdout)
			enc.SetIndent("", "  ")
			return enc.Encode(struct {
				*control.Retention
				History *control.History `json:"history"`
			}{r, resp.History})
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.AddCommand(newRetentionSet(e))
	return cmd
}

func newRetentionSet(e *env) *cobra.Command {
	var data string
	var flags control.Policy
	var budget budgetFlag
	cmd := &cobra.Command{
		Use:   "set",
		Short: "Change the retention policy or the history budget",
		Long: `Change how long the cluster retains history and how much space it may take. Settings that are not
given stay unchanged. History outside the new limits is discarded within seconds, irreversibly.`,
		Example: `  dfs retention set --all 24h --hourly 7d --daily 30d
  dfs retention set --budget 200GiB
  dfs retention set --all forever --budget unlimited`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			given := cmd.Flags().Changed
			times := given("all") || given("hourly") || given("daily")
			if !times && !given("budget") {
				return usageError("for example: "+firstExample(cmd),
					"dfs retention set needs --all, --hourly, --daily or --budget")
			}
			r, err := e.getRetention(cmd.Context(), data)
			if err != nil {
				return err
			}
			wanted := r.Policy
			if given("all") {
				wanted.All = flags.All
			}
			if given("hourly") {
				wanted.Hourly = flags.Hourly
			}
			if given("daily") {
				wanted.Daily = flags.Daily
			}
			if times {
				if _, err := e.askNode(cmd.Context(), data, control.Request{
					Command: control.CommandRetain, Policy: wanted,
				}); err != nil {
					return err
				}
				e.say("the cluster keeps %s", policyText(wanted))
			}
			if given("budget") {
				req := control.Request{Command: control.CommandBudget, Limits: control.Limits{History: uint64(budget)}}
				if _, err := e.askNode(cmd.Context(), data, req); err != nil {
					return err
				}
				e.say("the history budget of the cluster is %s", budgetText(int64(budget)))
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().Var((*durationFlag)(&flags.All), "all", "how long to keep every moment, or forever")
	cmd.Flags().Var((*durationFlag)(&flags.Hourly), "hourly", "how long to keep one moment per hour")
	cmd.Flags().Var((*durationFlag)(&flags.Daily), "daily", "how long to keep one moment per day")
	cmd.Flags().Var(&budget, "budget", "space for history: a size, unlimited, or default (half of what current data leaves)")
	return cmd
}

// getRetention asks a node for the retention state.
func (e *env) getRetention(ctx context.Context, data string) (*control.Retention, error) {
	resp, err := e.askNode(ctx, data, control.Request{Command: control.CommandStatus})
	if err == nil && (resp.Status == nil || resp.Status.Retention == nil) {
		err = hint.Add(errs.New(errs.Unavailable, "the node is starting, or cannot reach the namespace"),
			"try again when it serves: dfs status")
	}
	if err != nil {
		return nil, err
	}
	return resp.Status.Retention, nil
}

// durationFlag is a flag such as 7d or forever.
type durationFlag time.Duration

// Set implements pflag.Value.
func (s *durationFlag) Set(text string) error {
	switch text {
	case "forever":
		*s = durationFlag(retention.Forever)
		return nil
	case "0":
		*s = 0
		return nil
	}
	d, err := hlc.ParseSpan(text)
	if err != nil {
		return fmt.Errorf("%q %w; for example: 24h or 7d", text, err)
	}
	*s = durationFlag(d)
	return nil
}

// String implements pflag.Value. Zero is empty, so the help shows no default.
func (s *durationFlag) String() string {
	switch time.Duration(*s) {
	case 0:
		return ""
	case retention.Forever:
		return "forever"
	}
	return hlc.FormatSpan(time.Duration(*s))
}

// Type implements pflag.Value.
func (s *durationFlag) Type() string { return "time" }

// policyText describes a policy in one line.
func policyText(p control.Policy) string {
	if p.All == retention.Forever {
		return "every moment forever"
	}
	text := "every moment for " + hlc.FormatSpan(p.All)
	if p.Hourly > p.All {
		text += ", one an hour for " + hlc.FormatSpan(p.Hourly)
	}
	if p.Daily > p.All {
		text += ", one a day for " + hlc.FormatSpan(p.Daily)
	}
	return text
}

// retainedText describes the retained timestamps in one line.
func retainedText(r *control.Retention) string {
	text := "every moment so far"
	if r.From > 0 {
		text = "every moment since " + timestampText(r.From)
	}
	if n := len(r.Cuts); n > 0 {
		text += fmt.Sprintf(", and %d before, the first at %s", n, timestampText(r.Cuts[0]))
	}
	return text
}

// retentionText formats the output of dfs retention.
func retentionText(r *control.Retention, h *control.History) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "policy\t%s\n", policyText(r.Policy))
	fmt.Fprintf(w, "kept\t%s\n", retainedText(r))
	fmt.Fprintf(w, "history\t%s\n", historyText(h))
	for _, s := range r.Snapshots {
		fmt.Fprintf(w, "snapshot\t%s, at %s\n", s.Name, timestampText(s.At))
	}
	w.Flush()
	return b.String() + producersText(h.Producers)
}
