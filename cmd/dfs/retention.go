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
		Short: "Show or change what is kept of the past",
		Long: `Show what the cluster keeps of the past: every moment for some time, then one an hour, then one a day, and snapshots. A name
like @t=-3d shows the last moment kept at or before it.

Snapshots are directories: mkdir MOUNT/@snapshots/NAME makes one, rmdir removes it. They are kept whatever the policy says.

History also has a space budget, for the cluster and for each quota directory. The table shows how much history each producer
has, and whether it was thinned or is refused. A producer is a quota directory, or else the owner of the files.`,
		Example: `  dfs retention
  dfs retention set --all 24h --hourly 7d --daily 30d
  dfs retention set --all forever`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			r, err := e.keptBy(cmd.Context(), data)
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
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node that is asked (default: the one mounted here)")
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
		Short: "Change for how long the past is kept",
		Long: `Change for how long the past is kept and how much space it may take, in the whole cluster. What a flag does not name stays as it is.

What is not to be kept any more goes within seconds, and does not come back.`,
		Example: `  dfs retention set --all 24h --hourly 7d --daily 30d
  dfs retention set --budget 200GiB
  dfs retention set --all forever --budget unlimited`,
		Args: needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			given := cmd.Flags().Changed
			times := given("all") || given("hourly") || given("daily")
			if !times && !given("budget") {
				return usageError("for example: "+firstExample(cmd), "dfs retention set needs --all, --hourly, --daily or --budget")
			}
			r, err := e.keptBy(cmd.Context(), data)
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
				if _, err := e.askNode(cmd.Context(), data, control.Request{Command: control.CommandRetain, Policy: wanted}); err != nil {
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
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node that is asked (default: the one mounted here)")
	cmd.Flags().Var((*span)(&flags.All), "all", "keep every moment for so long, or forever")
	cmd.Flags().Var((*span)(&flags.Hourly), "hourly", "keep one moment an hour for so long")
	cmd.Flags().Var((*span)(&flags.Daily), "daily", "keep one moment a day for so long")
	cmd.Flags().Var(&budget, "budget", "space for history: a size, unlimited, or default (half of what current data leaves)")
	return cmd
}

// keptBy asks a node what is kept.
func (e *env) keptBy(ctx context.Context, data string) (*control.Retention, error) {
	resp, err := e.askNode(ctx, data, control.Request{Command: control.CommandStatus})
	if err == nil && (resp.Status == nil || resp.Status.Retention == nil) {
		err = hint.Add(errs.New(errs.Unavailable, "the node is starting"), "try again when it serves: dfs status")
	}
	if err != nil {
		return nil, err
	}
	return resp.Status.Retention, nil
}

// span is a flag such as 7d.
type span time.Duration

// Set reads it.
func (s *span) Set(text string) error {
	switch text {
	case "forever":
		*s = span(retention.Forever)
		return nil
	case "0":
		*s = 0
		return nil
	}
	d, err := hlc.ParseSpan(text)
	if err != nil {
		return fmt.Errorf("%q %w; for example: 24h or 7d", text, err)
	}
	*s = span(d)
	return nil
}

// String prints it; none is nothing, so that the help does not call it the default: what is not given stays as it is.
func (s *span) String() string {
	switch time.Duration(*s) {
	case 0:
		return ""
	case retention.Forever:
		return "forever"
	}
	return hlc.FormatSpan(time.Duration(*s))
}

// Type names it in the help.
func (s *span) Type() string { return "time" }

// policyText is a policy for people.
func policyText(p control.Policy) string {
	if p.All == retention.Forever {
		return "every moment for ever"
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

// keptText says in a line what is kept.
func keptText(r *control.Retention) string {
	text := "every moment so far"
	if r.From > 0 {
		text = "every moment since " + momentText(r.From)
	}
	if n := len(r.Cuts); n > 0 {
		text += fmt.Sprintf(", and %d before, the first at %s", n, momentText(r.Cuts[0]))
	}
	return text
}

// retentionText is what is kept for people.
func retentionText(r *control.Retention, h *control.History) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "policy\t%s\n", policyText(r.Policy))
	fmt.Fprintf(w, "kept\t%s\n", keptText(r))
	fmt.Fprintf(w, "history\t%s\n", historyText(h))
	for _, s := range r.Snapshots {
		fmt.Fprintf(w, "snapshot\t%s, at %s\n", s.Name, momentText(s.At))
	}
	w.Flush()
	return b.String() + producersText(h.Producers)
}
