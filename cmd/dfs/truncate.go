package main

import (
	"dfs/internal/linux/systemd"
	"dfs/internal/node/datadir"

	"github.com/spf13/cobra"
)

func newNodeTruncate(e *env) *cobra.Command {
	var data string
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "truncate --data DIR",
		Short: "Give up the changes that a node has and its rolled-back cluster lacks",
		Long: `A node stops if its cluster lacks changes that the node knows to have been durable, because other machines
were restored from snapshots. This command makes the stopped node follow the cluster. When the node
starts again, it drops the changes that its peers do not have, and fetches theirs.

Those changes may have been synced, and this node may have their last copy. To keep them, continue
from this node with dfs node recover, or copy its data directory and its disks first.`,
		Example: "  dfs node truncate --data /var/lib/dfs",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := needFlags(cmd, "data"); err != nil {
				return err
			}
			var approved bool
			err := datadir.Truncate(data, func() (_ bool, err error) {
				approved, err = e.approve(cmd.Context(), discard, false, func() (string, error) {
					return "would discard the changes that only this node has\n", nil
				})
				return approved, err
			})
			if err == nil && approved {
				e.say("the node now follows its cluster; start it with: %s", systemd.Local.Start(data))
			}
			return err
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the stopped node")
	discard.addTo(cmd)
	return cmd
}
