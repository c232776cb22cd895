package main

import (
	"fmt"
	"os"
	"text/tabwriter"
	"time"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

const overwriteHelp = `Deploy a cluster on this machine, with TCP, TLS and three replicas. Overwrite a striped file in place,
move it aside, and measure how long dfs purge of its old path takes. Then overwrite the file again and again
in a directory that keeps no history. Measure the rate, and the most space that all nodes together use.

Each measurement has a new cluster. With --against, clusters of the two binaries take turns, and RATIO is the
figure of --dfs divided by that of the baseline. The clusters may need 20 GiB.`

func newOverwrite(e *env) *cobra.Command {
	var c bench.Overwrite
	cmd := &cobra.Command{
		Use:     "overwrite",
		Short:   "Measure the space, the rate and the purge of a striped file that is overwritten",
		Long:    overwriteHelp,
		Example: "  dfs-bench overwrite --against /usr/bin/dfs",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			c.Binary, err = e.binary()
			if err == nil && c.Against != "" {
				c.Against, err = findBinary(c.Against)
			}
			if err != nil {
				return err
			}
			c.Progress = e.progress
			ours, baseline, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if e.asJSON {
				return printJSON(map[string]bench.OverwriteCost{"dfs": ours, "baseline": baseline})
			}
			w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
			fmt.Fprintln(w, "MEASURE\tRESULT\tBASELINE\tRATIO")
			row := func(name, unit string, figure func(bench.OverwriteCost) float64) {
				fmt.Fprintf(w, "%s\t%.1f %s", name, figure(ours), unit)
				if c.Against != "" {
					fmt.Fprintf(w, "\t%.1f %s\t%.2f", figure(baseline), unit, figure(ours)/figure(baseline))
				}
				fmt.Fprintln(w)
			}
			row("time to the end of a purge", "s", func(c bench.OverwriteCost) float64 { return c.Purge.Seconds() })
			row("sequential overwrites", "MiB/s", func(c bench.OverwriteCost) float64 { return c.Rate })
			row("most space in use", "MiB", func(c bench.OverwriteCost) float64 { return float64(c.Space >> 20) })
			return w.Flush()
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Against, "against", "", "use clusters of this dfs `binary` as the baseline")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary clusters")
	f.IntVar(&c.Nodes, "nodes", 6, "number of nodes")
	f.IntVar(&c.MiB, "mib", 64, "size of the file")
	f.DurationVar(&c.Duration, "duration", time.Minute, "how long to overwrite the file")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	return cmd
}
