package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/retention"
	"dfs/internal/rpc"

	"github.com/spf13/cobra"
)

func newRetention(e *env) *cobra.Command {
	var asJSON bool
	cmd := newRetentionShow(e, &asJSON)
	cmd.Use = "retention [DIR]"
	cmd.Short = "Show or change history retention"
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
			e.print("%s", describe.Retention(r.Retention, r.History))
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
	st, err := e.getRetention(ctx, data)
	if err != nil {
		return retentionReport{}, err
	}
	used, err := askNode(ctx, e, data, control.MeasureHistory, rpc.None{})
	return retentionReport{st.Retention, used}, err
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
	var discard discardFlags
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

History outside the new limits is discarded within seconds, irreversibly. So the command asks first if
it shortens the cluster's policy, or if a rule or a budget would discard something now.

Times are written like 90s, 30min, 24h, 7d or 4w. There is no unit for months, and "6m" is refused
because it could mean those.`,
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
				return e.changeKeep(cmd.Context(), args[0], change, discard, *asJSON)
			case given("keep"):
				return usageError(example, "--keep needs a directory")
			case !forCluster:
				return usageError("for example: "+firstExample(cmd),
					"dfs retention set needs a directory and --keep, or --all, --hourly, --daily or --budget")
			}
			err := cmp.Or(checkTier("hourly", policy.Hourly, time.Hour), checkTier("daily", policy.Daily, 24*time.Hour))
			if err != nil {
				return err
			}
			return e.setRetention(cmd.Context(), data, control.RetentionRequest{
				All:    ifGiven(cmd, "all", policy.All),
				Hourly: ifGiven(cmd, "hourly", policy.Hourly),
				Daily:  ifGiven(cmd, "daily", policy.Daily),
				Budget: ifGiven(cmd, "budget", uint64(budget)),
			}, discard, *asJSON)
		},
	}
	flags := cmd.Flags()
	flags.Var(&keep, "keep", "how long DIR keeps versions: a time such as 1h, none, or cluster")
	discard.addTo(cmd)
	flags.StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	flags.Var((*durationFlag)(&policy.All), "all", "how long to keep every moment, or forever")
	flags.Var((*durationFlag)(&policy.Hourly), "hourly", "how long to keep one moment per hour")
	flags.Var((*durationFlag)(&policy.Daily), "daily", "how long to keep one moment per day")
	flags.Var(&budget, "budget", "space for history: a size, unlimited, or default (half of what current data leaves)")
	keeps := cobra.FixedCompletions([]string{"none", "1h", "1d", "cluster"}, cobra.ShellCompDirectiveNoFileComp)
	_ = cmd.RegisterFlagCompletionFunc("keep", keeps) // the flag exists
	return cmd
}

// checkTier fails if the flag of a tier is too short to keep one moment, which suggests a wrong unit.
func checkTier(flag string, value, least time.Duration) error {
	if 0 < value && value < least {
		return usageError("give at least "+describe.Age(least)+", or 0 to keep none",
			"--%s %s is too short to keep one moment", flag, describe.Age(value))
	}
	return nil
}

// setRetention changes the policy or the budget of the cluster, or shows what the change would discard.
func (e *env) setRetention(
	ctx context.Context, data string, req control.RetentionRequest, flags discardFlags, asJSON bool,
) error {
	var policy control.Policy
	effect, err := e.propose(ctx, flags, func(consent control.Consent) (control.Decision, string, error) {
		req.Consent = consent
		reply, err := askNode(ctx, e, data, control.SetRetention, req)
		policy = reply.Policy
		text := policyLossText(policy, reply.PolicyLoss) + budgetLossText("the cluster", reply.BudgetLoss)
		return reply.Decision, text, err
	})
	if err != nil {
		return err
	}
	if flags.dryRun {
		return e.printDryRun(effect, asJSON)
	}
	if req.ChangesPolicy() {
		e.say("the cluster keeps %s", describe.Policy(policy))
	}
	if req.Budget != nil {
		e.say("the history budget of the cluster is %s", describe.Budget(int64(*req.Budget)))
	}
	if !asJSON {
		return nil
	}
	r, err := e.retentionOfNode(ctx, data)
	if err != nil {
		return err
	}
	return e.printJSON(r)
}

// policyLossText describes what the policy p would discard. It returns "" for a nil loss.
func policyLossText(p control.Policy, loss *control.PolicyLoss) string {
	if loss == nil {
		return ""
	}
	text := fmt.Sprintf("would keep %s\nin place of %s\n", describe.Policy(p), describe.Policy(loss.Old))
	if loss.From != 0 {
		text += fmt.Sprintf("would no longer keep every moment before %s\n", describe.Timestamp(loss.From))
	}
	if loss.Moments > 0 {
		text += fmt.Sprintf("would discard %s from %s to %s\n", describe.Count(loss.Moments, "hourly or daily moment"),
			describe.Timestamp(loss.First), describe.Timestamp(loss.Last))
	}
	return text
}

// getRetention returns the status of a node, and fails if that lacks the retention state.
func (e *env) getRetention(ctx context.Context, data string) (*control.Status, error) {
	st, err := e.askStatus(ctx, data)
	if err == nil && st.Retention == nil {
		err = hint.Add(errs.New(errs.Unavailable, "the node is starting, or cannot reach the namespace"),
			"try again when it serves: dfs status")
	}
	if err != nil {
		return nil, err
	}
	return st, nil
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
	d, err := retention.ParseSpan(text)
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
	return describe.Age(time.Duration(*s))
}

// Type implements pflag.Value.
func (s *durationFlag) Type() string { return "time" }
