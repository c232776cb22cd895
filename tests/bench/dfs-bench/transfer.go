package main

import (
	"fmt"
	"os"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

func newTransfer(e *env) *cobra.Command {
	var c bench.Transfer
	cmd := &cobra.Command{
		Use:   "transfer",
		Short: "Measure the rate of a state transfer",
		Long: `Deploy three nodes with TCP and TLS. Stop one, let the others drop records that it has missed, and
write a large file. Start the node again, and measure the time from its first request for a state
transfer until the state is durable on its disk. Each round deploys a new cluster.`,
		Example: "  dfs-bench transfer\n  dfs-bench transfer --round-trip 2ms --against /usr/bin/dfs",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if c.Binary, err = e.binary(); err != nil {
				return err
			}
			if c.Against, err = findBaseline(c.Against); err != nil {
				return err
			}
			c.Progress = e.progress
			r, err := c.Run(cmd.Context())
			switch {
			case err != nil:
				return err
			case e.asJSON:
				return printJSON(r)
			case c.Against == "":
				fmt.Printf("%.0f MiB/s\n", r.Rate)
			default:
				fmt.Printf("%.0f MiB/s, baseline %.0f MiB/s, ratio %.2f\n", r.Rate, r.Baseline, r.Ratio)
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Against, "against", "", "use a cluster of this dfs `binary` as the baseline")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary clusters")
	f.IntVar(&c.MiB, "mib", 1024, "size of the file")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; the median is reported")
	return cmd
}
