package main

import (
	"fmt"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

func newReplication(e *env) *cobra.Command {
	c := bench.Replication{}
	var size string
	cmd := &cobra.Command{
		Use:   "replication",
		Short: "Measure the replication engine (multicast, log and index) without mounts",
		Long: `Start nodes without mounts and submit writes on one of them: from one client, from many clients,
and pipelined, waiting either for delivery or for durability on all members. The baseline for one
client is a round trip from a leader to its followers over plain TCP.`,
		Example: `  dfs-bench replication
  dfs-bench replication --size 4k --dir /var/tmp`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			sizes, err := parseSizes([]string{size})
			if err != nil {
				return err
			}
			c.Size = sizes[0]
			c.Worker = worker
			c.Progress = e.progress
			rows, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if e.asJSON {
				return printJSON(rows)
			}
			fmt.Print(replicationText(rows))
			return nil
		},
	}
	f := cmd.Flags()
	f.IntVar(&c.Members, "members", 3, "members")
	f.StringVar(&size, "size", "256", "size of a write")
	f.IntSliceVar(&c.Clients, "clients", []int{1, 64}, "clients at one member")
	f.IntVar(&c.Window, "window", 256, "operations in flight when pipelined")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for temporary logs and indexes")
	f.DurationVar(&c.Time, "time", 2*time.Second, "measurement time per case")
	f.DurationVar(&c.WarmUp, "warm-up", 300*time.Millisecond, "warm-up time per case")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.StringVar(&c.Profile, "profile", "", "directory to write CPU profiles to")
	return cmd
}

func replicationText(rows []bench.ReplicationResult) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "CASE\tSIZE\tSYNCED\tPER SECOND\tP50\tP99\tP99.9\tCPUS\tBARE P50\tRATIO\t")
	for _, r := range rows {
		synced, bare, ratio := "no", "", ""
		if r.Sync {
			synced = "yes"
		}
		if p := r.Bare; p != nil {
			bare, ratio = bench.FormatDuration(p.P50),
				fmt.Sprintf("%.2f", float64(r.Latency.P50)/float64(max(p.P50, 1)))
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%.0f\t%s\t%s\t%s\t%.2f\t%s\t%s\t\n", r.Case, bench.FormatSize(r.Size), synced,
			r.PerSecond,
			bench.FormatDuration(r.Latency.P50), bench.FormatDuration(r.Latency.P99),
			bench.FormatDuration(r.Latency.P999), r.CPU, bare, ratio)
	}
	w.Flush()
	return b.String()
}
