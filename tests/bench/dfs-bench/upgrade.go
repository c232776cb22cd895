package main

import (
	"cmp"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"dfs/tests/bench"
)

func newUpgrade(e *env) *cobra.Command {
	var c bench.Upgrade
	cmd := &cobra.Command{
		Use:   "upgrade",
		Short: "Measure what a rolling upgrade costs the writers of a client",
		Long: `Deploy nodes and a client with TCP and TLS. While four programs on the client create, write and sync
files, upgrade one node after another to the binary that --dfs names. After each node, wait until
dfs status says ok, and then for --pause. Report the longest call, and the rate of the writers during
the upgrade, compared with their rate just before and after.`,
		Example: "  dfs-bench upgrade --from /usr/bin/dfs",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if c.To, err = e.binary(); err != nil {
				return err
			}
			if c.From, err = findBinary(cmp.Or(c.From, c.To)); err != nil {
				return err
			}
			c.Progress = e.progress
			r, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if e.asJSON {
				return printJSON(r)
			}
			fmt.Printf("%.0f files/s during the upgrade, %.0f otherwise, ratio %.2f; the longest call took %s\n",
				r.Rate, r.Baseline, r.Ratio, bench.FormatDuration(r.Longest))
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.From, "from", "", "the dfs `binary` that the cluster begins with (default: that of --dfs)")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary clusters")
	f.IntVar(&c.Nodes, "nodes", 5, "number of nodes")
	f.DurationVar(&c.Pause, "pause", time.Second, "time between the verdict ok and the next node")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; the median ratio and the longest call of all are reported")
	return cmd
}
