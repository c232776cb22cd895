package main

import (
	"fmt"

	"dfs/internal/cli/describe"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/systemd"
	"dfs/internal/node/datadir"

	"github.com/spf13/cobra"
)

func newNodeTruncate(e *env) *cobra.Command {
	var data, text string
	var discard discardFlags
	cmd := &cobra.Command{
		Use:   "truncate --data DIR --after VERSION",
		Short: "Give up the changes with which a node has diverged from the others",
		Long: `A node stops if its history has diverged from that of its peers, and names the last version that
they share. This command removes the later operations from the stopped node's log of group 0. When the
node starts again, it also drops the changes to files that its peers do not have, and fetches theirs.

The removed operations may have been synced, and no other node has them. Copy the data directory
first if you might need them.`,
		Example: "  dfs node truncate --data /var/lib/dfs --after 3.1042",
		Args:    needArgs(),
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			after, err := ids.ParseVersion(text)
			if err != nil || data == "" {
				return usageError("for example: "+firstExample(cmd), "dfs node truncate needs --data DIR and --after VERSION")
			}
			var cut bool
			err = datadir.CutTail(data, after, func(count int) (ok bool, err error) {
				cut, err = e.approve(cmd.Context(), discard, false, func() (string, error) {
					return fmt.Sprintf("would discard %s after version %v, and the changes to files that only this node has\n",
						describe.Count(count, "operation"), after), nil
				})
				return cut, err
			})
			if err == nil && cut {
				e.print("the log ends at version %v; start the node with: %s\n", after, systemd.Local.Start(data))
			}
			return err
		},
	}
	cmd.Flags().StringVar(&data, "data", "", "data directory of the stopped node")
	cmd.Flags().StringVar(&text, "after", "", "last `version` to keep")
	discard.addTo(cmd)
	return cmd
}
