package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/history"
	"dfs/internal/hlc"
	"dfs/internal/retention"

	"github.com/spf13/cobra"
)

func newRetention(e *env) *cobra.Command {
	var asJSON bool
	cmd := newRetentionShow(e, &asJSON)
	cmd.Use, cmd.Short = "retention [DIR]", "Show or change history retention"
	cmd.Example = `  dfs retention /mnt/dfs
  dfs retention set /mnt/dfs/scratch --keep none --dry-run
  dfs retention set --all 24h --hourly 7d --daily 30d`
	cmd.PersistentFlags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.AddCommand(newRetentionShow(e, &asJSON), newRetentionSet(e, &asJSON), newRetentionUnset(e, &asJSON))
	return cmd
}

func newRetentionShow(e *env, asJSON *bool) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "show [DIR]",
		Short: "Show history retention",
		Long: `Show the retention policy: every moment for some time, then one per hour, then one per day. A name
like @t=-3d shows the latest retained moment at or before that time. Snapshots are retained
regardless of the policy; see dfs snapshot.

Directories can keep less. The first table shows those at, below and above DIR that do. DIR can be
left out inside a mount, or if the machine has only one.

History also has a space budget, for the cluster and for each quota directory. The last table shows
how much history each producer has, and whether it was thinned or is refused. A producer is a quota
directory, or else the owner of the files. Users see themselves and the directories open to them.`,
		Example:           "  dfs retention show /mnt/dfs/scratch",
		Args:              optionalArgs("a directory"),
		ValidArgsFunction: completeOneDir,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			var r retentionReport
			switch {
			case data != "" && len(args) > 0:
				return usageError("leave out --data", "a directory and --data exclude each other")
			case data != "":
				r, err = e.retentionOfNode(cmd.Context(), data)
			default:
				r, err = e.retentionOfMount(cmd.Context(), args)
			}
			if err != nil {
				return err
			}
			if *asJSON {
				return e.printJSON(r)
			}
			e.print("%s", retentionText(r.Retention, r.History))
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of a node, in place of a mount")
	return cmd
}

// retentionReport is the output of dfs retention.
type retentionReport struct {
	*control.Retention
	History *control.History `json:"history"`
}

func (e *env) retentionOfNode(ctx context.Context, data string) (retentionReport, error) {
	r, err := e.getRetention(ctx, data)
	if err != nil {
		return retentionReport{}, err
	}
	resp, err := e.askNode(ctx, data, control.Request{Command: control.CommandHistory})
	return retentionReport{r, resp.History}, err
}

func (e *env) retentionOfMount(ctx context.Context, args []string) (retentionReport, error) {
	t, err := e.dirOrMount(ctx, args)
	if err != nil {
		return retentionReport{}, err
	}
	return await(ctx, e, t.Mount.Source, func() (retentionReport, error) {
		r, h, err := history.Retention(ctx, t)
		if err != nil {
			return retentionReport{}, err
		}
		for i, p := range h.Producers {
			if p.Path != "" {
				h.Producers[i].Path = placeIn(t.Mount, p.Path)
			}
		}
		for i, rule := range h.Directories {
			h.Directories[i].Path = placeIn(t.Mount, rule.Path)
		}
		return retentionReport{r, h}, nil
	})
}

func newRetentionSet(e *env, asJSON *bool) *cobra.Command {
	var data string
	var policy control.Policy
	var budget budgetFlag
	var keep keepFlag
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "set [DIR]",
		Short: "Change the retention of a directory, or the policy or budget of the cluster",
		Long: `With DIR and --keep, shorten the history of a directory tree: a version goes that long after it was
replaced or deleted, unless a snapshot shows it. Reading it then fails. The nearest rule above a file
applies; "--keep cluster" exempts a subdirectory. The owner of DIR may set a rule, which covers only
that user's files. A rule of root covers all. What is later moved or linked in keeps the retention of
the place that it came from, until the rule is set again.

Without DIR, change how long the cluster retains history and how much space it may take. This is for
the administrator of a node. Settings that are not given stay unchanged.

History outside the new limits is discarded within seconds, irreversibly.`,
		Example: `  dfs retention set --all 24h --hourly 7d --daily 30d
  dfs retention set --budget 200GiB
  dfs retention set --all forever --budget unlimited
  dfs retention set /mnt/dfs/db --keep 1h --dry-run
  dfs retention set /mnt/dfs/scratch --keep none`,
		Args:              optionalArgs("a directory"),
		ValidArgsFunction: completeOneDir,
		RunE: func(cmd *cobra.Command, args []string) error {
			given := cmd.Flags().Changed
			forCluster := slices.ContainsFunc([]string{"all", "hourly", "daily", "budget"}, given)
			const example = "for example: dfs retention set /mnt/dfs/scratch --keep none"
			switch {
			case len(args) > 0 && (forCluster || given("data") || !given("keep")):
				return usageError(example, "a directory needs --keep, and takes none of the cluster's settings")
			case len(args) > 0:
				change := history.KeepChange{Keep: time.Duration(keep)}
				return e.changeKeep(cmd.Context(), args[0], change, dryRun, *asJSON)
			case given("keep") || given("dry-run"):
				return usageError(example, "--keep and --dry-run need a directory")
			case !forCluster:
				return usageError("for example: "+firstExample(cmd),
					"dfs retention set needs a directory and --keep, or --all, --hourly, --daily or --budget")
			}
			err := e.setPolicy(cmd.Context(), data, policy, given)
			if err == nil && given("budget") {
				req := control.Request{Command: control.CommandBudget, Limits: control.Limits{History: uint64(budget)}}
				if _, err = e.askNode(cmd.Context(), data, req); err == nil {
					e.say("the history budget of the cluster is %s", budgetText(int64(budget)))
				}
			}
			if err != nil || !*asJSON {
				return err
			}
			r, err := e.retentionOfNode(cmd.Context(), data)
			if err != nil {
				return err
			}
			return e.printJSON(r)
		},
	}
	flags := cmd.Flags()
	flags.Var(&keep, "keep", "how long DIR keeps versions: a time such as 1h, none, or cluster")
	flags.BoolVarP(&dryRun, "dry-run", "n", false, dryRunUsage)
	flags.StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	flags.Var((*durationFlag)(&policy.All), "all", "how long to keep every moment, or forever")
	flags.Var((*durationFlag)(&policy.Hourly), "hourly", "how long to keep one moment per hour")
	flags.Var((*durationFlag)(&policy.Daily), "daily", "how long to keep one moment per day")
	flags.Var(&budget, "budget", "space for history: a size, unlimited, or default (half of what current data leaves)")
	keeps := cobra.FixedCompletions([]string{"none", "1h", "1d", "cluster"}, cobra.ShellCompDirectiveNoFileComp)
	_ = cmd.RegisterFlagCompletionFunc("keep", keeps) // the flag exists
	return cmd
}

// setPolicy changes the parts of the cluster's policy whose flags are given, if any.
func (e *env) setPolicy(ctx context.Context, data string, flags control.Policy, given func(string) bool) error {
	r, err := e.getRetention(ctx, data)
	if err != nil || !given("all") && !given("hourly") && !given("daily") {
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
	if _, err = e.askNode(ctx, data, control.Request{Command: control.CommandRetain, Policy: wanted}); err == nil {
		e.say("the cluster keeps %s", policyText(wanted))
	}
	return err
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
		fmt.Fprintf(w, "snapshot\t%s, at %s\n", quotePath(s.Name), timestampText(s.At))
	}
	w.Flush()
	return b.String() + keepRulesText(h.Directories) + producersText(h.Producers)
}
