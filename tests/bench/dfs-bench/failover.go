package main

import (
	"fmt"
	"os"
	"text/tabwriter"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

func newFailover(e *env) *cobra.Command {
	var c bench.Failover
	cmd := &cobra.Command{
		Use:   "failover",
		Short: "Measure how long a writer waits when a node dies",
		Long: `Deploy three nodes with TCP and TLS. While node 2 creates, writes and syncs files, kill the first node,
which leads, or the last one. Report the longest time that one file took. Each measurement has a new
cluster. With --against, clusters of the two binaries take turns, and RATIO is above 1 if --dfs is faster.`,
		Example: "  dfs-bench failover --against /usr/bin/dfs",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if c.Binary, err = e.binary(); err == nil && c.Against != "" {
				c.Against, err = findBinary(c.Against)
			}
			if err != nil {
				return err
			}
			c.Progress = e.progress
			rows, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if e.asJSON {
				return printJSON(rows)
			}
			w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
			fmt.Fprintln(w, "KILLED\tLONGEST WAIT\tBASELINE\tRATIO")
			for _, r := range rows {
				fmt.Fprintf(w, "node %d\t%s", r.Killed, bench.FormatDuration(r.Wait))
				if c.Against != "" {
					fmt.Fprintf(w, "\t%s\t%.2f", bench.FormatDuration(r.Baseline), r.Ratio)
				}
				fmt.Fprintln(w)
			}
			return w.Flush()
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Against, "against", "", "use clusters of this dfs `binary` as the baseline")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary clusters")
	f.IntVar(&c.Rounds, "rounds", 5, "number of rounds; medians are reported")
	return cmd
}
