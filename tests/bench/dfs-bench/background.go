package main

import (
	"fmt"
	"os"
	"time"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

func newIdle(e *env) *cobra.Command {
	var c bench.Idle
	cmd := &cobra.Command{
		Use:   "idle",
		Short: "Measure the CPU time of an idle node",
		Long: `Deploy a cluster with TCP and TLS, leave it alone, and report the CPU time of its average node. With
--against, a cluster of that binary runs at the same time, and the ratio is below 1 if --dfs uses less.`,
		Example: "  dfs-bench idle --against /usr/bin/dfs",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if c.Binary, err = e.binary(); err == nil && c.Against != "" {
				c.Against, err = findBinary(c.Against)
			}
			if err != nil {
				return err
			}
			r, err := c.Run(cmd.Context())
			switch {
			case err != nil:
				return err
			case e.asJSON:
				return printJSON(r)
			case c.Against == "":
				fmt.Printf("%.2f%% of a core\n", 100*r.CPU)
			default:
				fmt.Printf("%.2f%% of a core, baseline %.2f%%, ratio %.2f\n", 100*r.CPU, 100*r.Baseline, r.Ratio)
			}
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Against, "against", "", "use a cluster of this dfs `binary` as the baseline")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary clusters")
	f.IntVar(&c.Nodes, "nodes", 6, "number of nodes")
	f.DurationVar(&c.Settle, "settle", 15*time.Second, "time between the start and the measurement")
	f.DurationVar(&c.Time, "time", 20*time.Second, "length of the measurement")
	return cmd
}

func newScrub(e *env) *cobra.Command {
	var c bench.Scrub
	var mib int64
	cmd := &cobra.Command{
		Use:   "scrub [-- FLAGS OF DFS SCRUB]",
		Short: "Measure how much a scrub slows a client",
		Long: `Deploy three nodes and a client with TCP and TLS. The client appends 4 KiB and syncs. Report its rate
while all nodes run dfs scrub, relative to that just before and after. The scheduled scrub has the same
throttle, and also a limit on its rate.`,
		Example: "  dfs-bench scrub\n  dfs-bench scrub -- --fast",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if c.Binary, err = e.binary(); err != nil {
				return err
			}
			c.Bytes, c.Args = mib<<20, args
			r, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if e.asJSON {
				return printJSON(r)
			}
			fmt.Printf("%.0f writes/s during a scrub, %.0f otherwise, ratio %.2f\n", r.Scrubbing, r.Idle, r.Ratio)
			return nil
		},
	}
	f := cmd.Flags()
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary cluster")
	f.Int64Var(&mib, "mib", 512, "size of the data to scrub")
	f.IntVar(&c.Rounds, "rounds", 9, "number of rounds; the median is reported")
	f.DurationVar(&c.Time, "time", 1500*time.Millisecond, "length of each measurement")
	return cmd
}
