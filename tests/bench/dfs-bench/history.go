package main

import (
	"fmt"
	"os"
	"text/tabwriter"
	"time"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

const historyHelp = `Measure dfs diff and dfs restore on a temporary cluster of three nodes with TCP and TLS. The cases:

  diff    100 changes in 100,000 files, against diff -rq on the same two moments
  du      dfs du of 1,000 files among 500,000, and dfs snapshot list, against the same commands
          of --against, or else against those that measure everything
  large   restore 1 GiB in 8 files, against cp -a from history
  small   restore 10,000 files of 4 KiB, against cp -a from history

With --against, cp -a runs on a second cluster of that dfs binary. Otherwise it runs on the same
cluster with --reflink=never, which makes it copy the data. A baseline that reaches --limit is
stopped and not repeated, and its time and the ratio are lower bounds. SPACE is the growth of one
node's log and index files, relative to the size of the restored files.`

func newHistory(e *env) *cobra.Command {
	var c bench.History
	cmd := &cobra.Command{
		Use:   "history",
		Short: "Measure dfs diff and dfs restore against diff -rq and cp -a",
		Long:  historyHelp,
		Example: `  dfs-bench history
  dfs-bench history --only large,small --against /usr/bin/dfs
  dfs-bench history --only diff --limit 10m`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if !(c.Scale > 0 && c.Scale <= 10) {
				return usageError("for example: --scale 0.1", "the scale must be above 0 and at most 10")
			}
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
			fmt.Fprintln(w, "CASE\tTIME\tSPACE\tBASELINE\tTIME\tSPACE\tRATIO")
			for _, r := range rows {
				bound := ""
				if r.Stopped {
					bound = "at least "
				}
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s%s\t%s\t%s%.1f\n", r.Name, bench.FormatDuration(r.Time),
					shareText(r.Added, r.Bytes), r.Baseline, bound, bench.FormatDuration(r.BaseTime),
					shareText(r.BaseAdded, r.Bytes), bound, r.Ratio)
			}
			return w.Flush()
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Against, "against", "", "run the baselines on a cluster of this dfs `binary`")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary data")
	f.StringSliceVar(&c.Only, "only", nil, "run only these cases: diff, du, large, small")
	f.Float64Var(&c.Scale, "scale", 1, "factor for the number of files and bytes")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.DurationVar(&c.Limit, "limit", 2*time.Minute, "stop a baseline after this long; 0 is no limit")
	return cmd
}

// shareText formats part as a percentage of whole, or returns "" if that is 0.
func shareText(part, whole int64) string {
	if whole == 0 {
		return ""
	}
	return fmt.Sprintf("%.3f%%", 100*float64(part)/float64(whole))
}
