package main

import (
	"context"
	"fmt"
	"strconv"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"github.com/spf13/cobra"
)

func newReplicas(e *env) *cobra.Command {
	var data string
	var force bool
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "replicas [COUNT]",
		Short: "Show or change the number of copies of data",
		Long: `Print the number of nodes that store each file, or change it for the whole cluster.

The command returns at once. Replicas are added or removed in the background, and dfs status shows the
progress. A cluster with fewer nodes than that keeps one copy on each. If it has had more copies
before, dfs status says degraded until it has them again, or until you lower the count.

A lower count deletes replicas, so the command asks first, unless it gets --yes.`,
		Example: `  dfs replicas
  dfs replicas 2 --data /var/lib/dfs`,
		Args: func(cmd *cobra.Command, args []string) error { return needArgs()(cmd, args[min(1, len(args)):]) },
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				count, err := e.getReplicas(cmd.Context(), data)
				if err == nil {
					e.print("%d\n", count)
				}
				return err
			}
			count, err := strconv.Atoi(args[0])
			if err != nil || count < 1 || count > config.MaxReplicas {
				return usageError("for example: dfs replicas 3", "%q is not a number between 1 and %d", args[0],
					config.MaxReplicas)
			}
			return e.setReplicas(cmd.Context(), data, control.ReplicasRequest{Count: count, Force: force}, discard)
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().BoolVar(&force, "force", false, "raise the count even if the data will not fit")
	discard.addTo(cmd)
	return cmd
}

// getReplicas returns the number of replicas that the cluster keeps.
func (e *env) getReplicas(ctx context.Context, data string) (int, error) {
	st, err := e.askStatus(ctx, data)
	if err != nil {
		return 0, err
	}
	if st.Replicas == 0 {
		return 0, hint.Add(errs.New(errs.Unavailable, "the node is not in a view yet"), "see why: dfs status")
	}
	return st.Replicas, nil
}

// setReplicas changes the number of replicas, or shows what the change would discard.
func (e *env) setReplicas(ctx context.Context, data string, req control.ReplicasRequest, flags discardFlags) error {
	effect, err := e.propose(ctx, flags, func(consent control.Consent) (control.Decision, string, error) {
		req.Consent = consent
		reply, err := askNode(ctx, e, data, control.SetReplicas, req)
		if err != nil || reply.Loss == "" {
			return reply.Decision, "", err
		}
		return reply.Decision, fmt.Sprintf("would keep %s of each file instead of %d, and delete the others\n"+
			"the loss of %s could then destroy files\n",
			describe.Count(req.Count, "replica"), reply.Old, describe.Count(req.Count, "node")), nil
	})
	if err != nil {
		return err
	}
	if flags.dryRun {
		return e.printDryRun(effect, false)
	}
	e.say("the cluster will keep %s; dfs status shows the progress", describe.Count(req.Count, "replica"))
	return nil
}

// reportRebalancing prints the progress of rebalancing unless it equals last, and returns it.
func (e *env) reportRebalancing(ctx context.Context, data, last string) string {
	st, err := e.askStatus(ctx, data)
	if err != nil || st.Rebalancing == nil {
		return last
	}
	text := describe.Rebalancing(st.Rebalancing)
	if text != last {
		e.say("%s", text)
	}
	return text
}
