package main

import (
	"fmt"
	"os"
	"text/tabwriter"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

const replicateHelp = `Measure three copies of redis-server under dfs replicate, on three nodes with TCP and TLS. The
baselines are one bare Redis, and Redis's own replication to two replicas, with and without WAIT 2
after each write. Only with WAIT does Redis reply after all three servers have it.

The client is redis-benchmark, which sets random keys to values of 64 bytes. It cannot send WAIT after
each write, so there a client in this process takes its place, and dfs is measured with both. The
rounds of all cases alternate. CPU is the time that all servers, copies and nodes use for one
request; that of the client is left out.

It needs the Debian packages redis-server and redis-tools. Run it on an idle machine.`

func newReplicate(e *env) *cobra.Command {
	var c bench.Replicate
	cmd := &cobra.Command{
		Use:   "replicate",
		Short: "Measure replicated Redis against one server and its own replication",
		Long:  replicateHelp,
		Example: `  dfs-bench replicate
  dfs-bench replicate --pipeline 16 --requests 500000
  dfs-bench replicate --clients 1 --requests 10000 --sync`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if c.Binary, err = e.binary(); err != nil {
				return err
			}
			c.Progress = e.progress
			results, err := c.Run(cmd.Context())
			switch {
			case err != nil:
				return err
			case e.asJSON:
				return printJSON(results)
			}
			w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
			fmt.Fprintln(w, "SERVERS\tPER SECOND\tRATIO\tCPU EACH\tRATIO")
			for _, r := range results {
				fmt.Fprintf(w, "%s\t%.0f\t%.2f\t%s\t%.2f\n",
					r.Case, r.PerSecond, r.RateRatio, bench.FormatDuration(r.CPU), r.CPURatio)
			}
			return w.Flush()
		},
	}
	f := cmd.Flags()
	f.IntVar(&c.Clients, "clients", 50, "connections")
	f.IntVar(&c.Pipeline, "pipeline", 1, "requests that each connection sends at once")
	f.IntVar(&c.Requests, "requests", 100000, "requests of one measurement")
	f.IntVar(&c.Rounds, "rounds", 5, "number of rounds; medians are reported")
	f.BoolVar(&c.Sync, "sync", false, "run the copies with --sync")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary cluster")
	return cmd
}
