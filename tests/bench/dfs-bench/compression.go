package main

import (
	"fmt"
	"os"
	"path/filepath"
	"text/tabwriter"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

func newCompression(e *env) *cobra.Command {
	var c bench.Compression
	cmd := &cobra.Command{
		Use:   "compression TREE",
		Short: "Measure the space and the reads of a cold tree",
		Long: `Deploy three nodes and a client with TCP and TLS, and copy a directory into the cluster. Wait until
the nodes have compressed it, which takes more than ten minutes. Report the space of the logs and
indexes on a node, and the rates at which the client reads with empty caches. The baseline is a fresh
copy in the same cluster, or in a cluster of the binary that --against names. Needs root.`,
		Example: "  dfs-bench compression /usr/local/go/src",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if c.Binary, err = e.binary(); err != nil {
				return err
			}
			if c.Against, err = findBaseline(c.Against); err != nil {
				return err
			}
			if c.Tree, err = filepath.Abs(args[0]); err != nil {
				return err
			}
			c.Progress = e.progress
			rows, err := c.Run(cmd.Context())
			switch {
			case err != nil:
				return err
			case e.asJSON:
				return printJSON(rows)
			}
			w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
			fmt.Fprintln(w, "\tCOLD\tBASELINE\tRATIO")
			for _, r := range rows {
				fmt.Fprintf(w, "%s, %s\t%.1f\t%.1f\t%.2f\n", r.Name, r.Unit, r.Cold, r.Baseline, r.Ratio)
			}
			return w.Flush()
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Against, "against", "", "use a cluster of this dfs `binary` as the baseline")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary clusters")
	f.IntVar(&c.Rounds, "rounds", 5, "number of rounds; the median is reported")
	return cmd
}
