package main

import (
	"fmt"
	"os"
	"text/tabwriter"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

const ageingHelp = `Build an old filesystem with 2 million files, a file with a million versions,
a file with a million extents, and a directory through which 400,000 names have passed. Build a young
one of the same shape and a thousandth of the size. Restart and query them in turns, and report the
time of each call. Then truncate and delete the fragmented file, and report the longest create of
another caller.

Each filesystem is a cluster of one node. It is filled without a mount, which is much faster, and
measured through one. A read includes opening and closing the file. Cold means that the node and the
mount are new; the disk's pages may still be cached.`

func newAgeing(e *env) *cobra.Command {
	var c bench.Ageing
	cmd := &cobra.Command{
		Use:   "ageing",
		Short: "Measure how costs grow with the number of files, versions and extents",
		Long:  ageingHelp,
		Example: `  dfs-bench ageing
  dfs-bench ageing --scale 0.1 --dir /var/tmp`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !(c.Scale > 0 && c.Scale <= 100) {
				return usageError("for example: --scale 0.1", "the scale must be above 0 and at most 100")
			}
			var err error
			if c.Binary, err = e.binary(); err != nil {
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
			fmt.Fprintln(w, "CALL\tYOUNG\tOLD\tRATIO")
			for _, r := range rows {
				fmt.Fprintf(w, "%s\t%s\t%s\t%.2f\n", r.Name, bench.FormatDuration(r.Young), bench.FormatDuration(r.Old),
					r.Ratio)
			}
			return w.Flush()
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary data")
	f.Float64Var(&c.Scale, "scale", 1, "factor for the size of the old filesystem")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	return cmd
}
