package main

import (
	"fmt"
	"os"
	"text/tabwriter"

	"dfs/internal/linux/mountpoint"
	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

const removalHelp = `Deploy a cluster on this machine, with TCP, TLS and three replicas. Remove a tree of
4 KiB files through the first node's mount, with one idle client mount and with many. Measure the CPU time
of all nodes and clients together for each file, until three seconds after the last inode is deleted.

Processes use some CPU time even if nothing happens. WITHOUT IDLE WORK subtracts what they have used
in as much time just before the removal.

Run it on an idle machine. It takes a few minutes.`

func newRemoval(e *env) *cobra.Command {
	var c bench.Removal
	cmd := &cobra.Command{
		Use:   "removal",
		Short: "Measure how the cost of removing a file grows with the number of clients",
		Long:  removalHelp,
		Example: `  dfs-bench removal
  dfs-bench removal --nodes 3 --clients 10 --files 5000 --rounds 1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if err := mountpoint.CheckFUSE("/dev/fuse"); err != nil {
				return err
			}
			if c.Binary, err = e.binary(); err != nil {
				return err
			}
			c.Progress = e.progress
			costs, err := c.Run(cmd.Context())
			switch {
			case err != nil:
				return err
			case e.asJSON:
				return printJSON(costs)
			}
			w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
			fmt.Fprintln(w, "IDLE CLIENTS\tTIME\tCLUSTER CPU EACH\tRATIO\tWITHOUT IDLE WORK\tRATIO")
			for _, r := range costs {
				fmt.Fprintf(w, "%d\t%s\t%s\t%.2f\t%s\t%.2f\n", r.Clients, bench.FormatDuration(r.Time),
					bench.FormatDuration(r.CPU), r.Ratio, bench.FormatDuration(r.Net), r.NetRatio)
			}
			return w.Flush()
		},
	}
	f := cmd.Flags()
	f.IntVar(&c.Nodes, "nodes", 6, "number of nodes")
	f.IntVar(&c.Clients, "clients", 50, "idle client mounts to compare with one")
	f.IntVar(&c.Files, "files", 50000, "files that each measurement removes")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary clusters")
	return cmd
}
