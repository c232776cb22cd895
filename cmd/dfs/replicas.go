package main

import (
	"context"
	"strconv"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/node/config"

	"github.com/spf13/cobra"
)

func newReplicas(e *env) *cobra.Command {
	var data string
	var force bool
	cmd := &cobra.Command{
		Use:   "replicas [COUNT]",
		Short: "Show or change the number of copies of data",
		Long: `Print the number of nodes that store each file, or change it for the whole cluster.

The command returns at once. Replicas are added or removed in the background, and dfs status shows the
progress. A cluster with fewer nodes than that keeps one copy on each.`,
		Example: `  dfs replicas
  dfs replicas 2 --data /var/lib/dfs`,
		Args: func(cmd *cobra.Command, args []string) error { return needArgs()(cmd, args[min(1, len(args)):]) },
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return e.printReplicas(cmd.Context(), data)
			}
			count, err := strconv.Atoi(args[0])
			if err != nil || count < 1 || count > config.MaxReplicas {
				return usageError("for example: dfs replicas 3", "%q is not a number between 1 and %d", args[0],
					config.MaxReplicas)
			}
			req := control.Request{Command: control.CommandReplicas, Replicas: count, Force: force}
			if _, err = e.askNode(cmd.Context(), data, req); err == nil {
				e.say("the cluster will keep %s; dfs status shows the progress", countText(count, "replica"))
			}
			return err
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the node (default: the one mounted here)")
	cmd.Flags().BoolVar(&force, "force", false, "raise the count even if the data will not fit")
	return cmd
}

func (e *env) printReplicas(ctx context.Context, data string) error {
	resp, err := e.askNode(ctx, data, control.Request{Command: control.CommandStatus})
	if err != nil {
		return err
	}
	if resp.Status.Replicas == 0 {
		return hint.Add(errs.New(errs.Unavailable, "the node is not in a view yet"), "see why: dfs status")
	}
	e.print("%d\n", resp.Status.Replicas)
	return nil
}

// reportRebalancing prints the progress of rebalancing unless it equals last, and returns it.
func (e *env) reportRebalancing(ctx context.Context, data, last string) string {
	resp, err := e.askNode(ctx, data, control.Request{Command: control.CommandStatus})
	if err != nil || resp.Status.Rebalancing == nil {
		return last
	}
	text := rebalancingText(resp.Status.Rebalancing)
	if text != last {
		e.say("%s", text)
	}
	return text
}
