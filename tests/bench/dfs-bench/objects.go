package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

func newObjects(e *env) *cobra.Command {
	var c bench.Objects
	var size string
	cmd := &cobra.Command{
		Use:   "objects",
		Short: "Measure replicated objects against atomic multicast",
		Long: `Start three processes that embed a node and host one object of package replicated. All send it
pipelined updates. Report the rate at which the slowest executes them, for a volatile object and for
a persistent one, whose senders wait until their updates are durable on all members.

The baseline is dfs-bench multicast with the same load. One ratio compares with multicast over the
same transport, and the other with multicast over the first one.`,
		Example: `  dfs-bench objects
  dfs-bench objects --transports tls --size 4k --dir /var/tmp`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			sizes, err := parseSizes([]string{size})
			if err != nil {
				return err
			}
			c.Size = sizes[0]
			unknown := func(name string) bool { return name != "tcp" && name != "tls" }
			if len(c.Transports) == 0 || slices.ContainsFunc(c.Transports, unknown) {
				return usageError("for example: --transports tcp,tls", "invalid transports %q", c.Transports)
			}
			c.Worker = worker
			c.Progress = e.progress
			rows, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if e.asJSON {
				return printJSON(rows)
			}
			fmt.Print(objectsText(rows))
			return nil
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&c.Transports, "transports", []string{"tcp", "tls"}, "between processes: tcp, or tls over TCP")
	f.StringVar(&size, "size", "256", "size of a message")
	f.IntVar(&c.Window, "window", 5000, "messages that a sender has in flight")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for temporary data directories")
	f.DurationVar(&c.Time, "time", 2*time.Second, "measurement time per case")
	f.DurationVar(&c.WarmUp, "warm-up", 3*time.Second, "warm-up time per case, in which the heaps grow")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.StringVar(&c.Profile, "profile", "", "directory to write CPU profiles to")
	return cmd
}

func objectsText(rows []bench.ObjectsResult) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(w, "CASE\tTRANSPORT\tSIZE\tMESSAGES/S\tCPUS\tCPU/MSG\tRATE:MULTICAST\tRATE:MULTICAST OVER %s\t\n",
		strings.ToUpper(rows[0].Transport))
	for _, r := range rows {
		fmt.Fprintf(w, "%s\t%s\t%s\t%.0f\t%.2f\t%s\t%.2f\t%.2f\t\n", r.Case, r.Transport, bench.FormatSize(r.Size),
			r.PerSecond, r.CPU, bench.FormatDuration(r.Cost), r.Ratio, r.RatioToFirst)
	}
	w.Flush()
	return b.String()
}
