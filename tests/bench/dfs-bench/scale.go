package main

import (
	"fmt"
	"os"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

const scaleHelp = `Deploy a cluster of 3 nodes and a larger one on this machine, as dfs init and dfs join do: with TCP,
TLS and three replicas. Once each has settled, measure one writer:

  - The CPU time of all nodes together for each 4 KiB write + fsync and for each create. RATIO
    compares it with 3 nodes. In the larger cluster the writer runs on the first node, and on one
    that has no replica of the namespace.
  - Its longest write + fsync while a node outside its groups is paused, and for as long afterwards.
    This is left out if the cluster has no such node.
  - Its rate on 3 nodes with idle client mounts and without, and the memory of the largest client.

Run it on an idle machine. It takes about a minute.`

func newScale(e *env) *cobra.Command {
	var c bench.Scale
	cmd := &cobra.Command{
		Use:   "scale",
		Short: "Measure how costs grow with the number of nodes and clients",
		Long:  scaleHelp,
		Example: `  dfs-bench scale
  dfs-bench scale --nodes 7 --clients 0 --rounds 1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if err := mountpoint.CheckFUSE("/dev/fuse"); err != nil {
				return err
			}
			if c.Binary, err = e.binary(); err != nil {
				return err
			}
			c.Progress = e.progress
			res, err := c.Run(cmd.Context())
			switch {
			case err != nil:
				return err
			case e.asJSON:
				return printJSON(res)
			}
			fmt.Print(scaleText(res))
			return nil
		},
	}
	f := cmd.Flags()
	f.IntVar(&c.Nodes, "nodes", 12, "nodes of the larger cluster")
	f.IntVar(&c.Clients, "clients", 30, "idle client mounts; 0 leaves them out")
	f.DurationVar(&c.Pause, "pause", time.Second, "how long to pause a node; 0 leaves that out")
	f.DurationVar(&c.Time, "time", time.Second, "measurement time per case")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary clusters")
	return cmd
}

func scaleText(res *bench.ScaleResult) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "WORKLOAD\tNODES\tWRITER\tPER SECOND\tCLUSTER CPU EACH\tRATIO")
	for _, r := range res.Costs {
		fmt.Fprintf(w, "%s\t%d\t%s\t%.0f\t%s\t%.2f\n", r.Workload, r.Nodes, writerText(r.Writer, r.Namespace), r.PerSecond,
			bench.FormatDuration(r.CPU), r.Ratio)
	}
	if len(res.Pauses) > 0 {
		fmt.Fprintln(w, "\nWRITER\tPAUSED\tLONGEST WRITE + FSYNC\tWITHOUT A PAUSE")
	}
	for _, r := range res.Pauses {
		fmt.Fprintf(w, "%s\tnode %d for %v\t%s\t%s\n", writerText(r.Writer, r.Namespace), r.Paused, r.Pause,
			bench.FormatDuration(r.Longest), bench.FormatDuration(r.Baseline))
	}
	if len(res.Clients) > 0 {
		fmt.Fprintln(w, "\nWORKLOAD\tIDLE CLIENTS\tPER SECOND\tWITH NONE\tRATIO\tMEMORY OF A CLIENT")
	}
	for _, r := range res.Clients {
		fmt.Fprintf(w, "%s\t%d\t%.0f\t%.0f\t%.2f\t%.1f MiB\n", r.Workload, r.Clients, r.PerSecond, r.Baseline, r.Ratio,
			float64(r.Resident)/(1<<20))
	}
	w.Flush()
	return b.String()
}

func writerText(node ids.NodeID, hasNamespace bool) string {
	if hasNamespace {
		return fmt.Sprintf("node %d", node)
	}
	return fmt.Sprintf("node %d, remote namespace", node)
}
