package main

import (
	"github.com/spf13/cobra"

	"dfs/internal/api/control"
	"dfs/internal/cli/describe"
	"dfs/internal/rpc"
)

func newUpgrade(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "upgrade",
		Short: "Follow and finish an upgrade to a new release",
		Long: `To upgrade a cluster, install the new release on one machine after another, and wait for dfs status
to say ok in between. The nodes keep using the old data format, so you can go back in the same way.
When you are satisfied, run dfs upgrade finalize.`,
		Example: "  dfs upgrade status\n  dfs upgrade finalize",
		RunE:    runGroup,
	}
	cmd.AddCommand(newUpgradeStatus(e), newUpgradeFinalize(e))
	return cmd
}

func newUpgradeStatus(e *env) *cobra.Command {
	var data string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the release of each node and client",
		Long: `Show the active data format, the release that each node and client runs, and what is in the way of
dfs upgrade finalize. A node or a client that is down is shown with the release that it ran last.`,
		Example: "  dfs upgrade status\n  dfs upgrade status --json | jq .obstacles",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			u, err := askNode(cmd.Context(), e, data, control.DescribeUpgrade, rpc.None{})
			if err != nil {
				return err
			}
			if asJSON {
				return e.printJSON(u)
			}
			e.print("%s", describe.Upgrade(u))
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", nodeDataUsage)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func newUpgradeFinalize(e *env) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "finalize",
		Short: "Activate the data format of the new release",
		Long: `Activate the newest data format that the nodes support, while the cluster serves. Features that need
that format then become available. This cannot be undone: afterwards, a release without that format
refuses to start on any node.

Every node must run, and support the format. Clients may be two formats older. Otherwise the command
changes nothing, and says what is in the way. Once begun, a finalization goes on without this command.
It is always safe to run the command again.`,
		Example: "  dfs upgrade finalize",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			change, err := askNode(cmd.Context(), e, data, control.FinalizeUpgrade, rpc.None{})
			switch {
			case err != nil:
				return err
			case change.From == change.To:
				e.say("data format %d is active already, and the nodes support no newer one", change.To)
			default:
				e.say("data format %d is now active, in place of %d", change.To, change.From)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&data, "data", "", nodeDataUsage)
	return cmd
}
