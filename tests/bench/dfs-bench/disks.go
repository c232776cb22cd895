package main

import (
	"fmt"
	"os"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

const mib = 1 << 20

// diskFlags registers the flags that both benchmarks of disks have.
func diskFlags(cmd *cobra.Command, c *bench.Disks, rate *int64, defaultRate int64) {
	cmd.Flags().StringVar(&c.Dir, "dir", os.TempDir(), "directory for the temporary clusters and the images of their disks")
	cmd.Flags().Int64Var(rate, "rate", defaultRate, "MiB per second of each disk; 0 for no limit")
	cmd.Flags().IntVar(&c.Rounds, "rounds", 3, "number of rounds; the median is reported")
}

func newDisks(e *env) *cobra.Command {
	var c bench.Disks
	var rate, size int64
	var block int
	cmd := &cobra.Command{
		Use:   "disks",
		Short: "Compare the writes and reads of four disks a node with those of one",
		Long: `Deploy two clusters of three nodes and a client with TCP and TLS, on loop devices
that a cgroup throttles. The nodes of one have four disks each, and those of the other one. With
--against, both have four, and the baseline runs that binary. Each client writes its files at the
same time with dd, and then reads them with empty caches. Needs root.`,
		Example: "  dfs-bench disks\n  dfs-bench disks --files 1 --mib 256 --against /usr/bin/dfs",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if c.Binary, err = e.binary(); err != nil {
				return err
			}
			if c.Against, err = findBaseline(c.Against); err != nil {
				return err
			}
			c.Rate, c.FileBytes, c.Block = rate*mib, size*mib, block<<10
			r, err := c.Sequential(cmd.Context())
			switch {
			case err != nil:
				return err
			case e.asJSON:
				return printJSON(r)
			}
			const row = "%s: %.0f MiB/s, baseline %.0f MiB/s, ratio %.2f\n"
			fmt.Printf(row, "write + fsync", r.Write.Rate/mib, r.Write.Baseline/mib, r.Write.Ratio)
			fmt.Printf(row, "cold read", r.Read.Rate/mib, r.Read.Baseline/mib, r.Read.Ratio)
			return nil
		},
	}
	diskFlags(cmd, &c, &rate, 10)
	cmd.Flags().StringVar(&c.Against, "against", "", "use a cluster of this dfs `binary` as the baseline")
	cmd.Flags().IntVar(&c.Files, "files", 4, "number of files")
	cmd.Flags().Int64Var(&size, "mib", 32, "size of each file")
	cmd.Flags().IntVar(&block, "block", 1024, "KiB in each write")
	return cmd
}

func newRebuild(e *env) *cobra.Command {
	var c bench.Disks
	var rate, size int64
	cmd := &cobra.Command{
		Use:   "rebuild",
		Short: "Measure how much the rebuild of a disk slows a client",
		Long: `Deploy three nodes and a client with TCP and TLS, on loop devices. The client appends
4 KiB and syncs. Pull a disk with a replica of that file, and give its node a new one. Report the
client's rate during the rebuild, relative to that before and after. Needs root.`,
		Example: "  dfs-bench rebuild\n  dfs-bench rebuild --rate 100",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if c.Binary, err = e.binary(); err != nil {
				return err
			}
			c.Rate, c.RebuildBytes = rate*mib, size*mib
			r, err := c.Rebuild(cmd.Context())
			switch {
			case err != nil:
				return err
			case e.asJSON:
				return printJSON(r)
			}
			fmt.Printf("%.0f writes/s during a rebuild at %.0f MiB/s, %.0f otherwise, ratio %.2f\n",
				r.Rate, r.RebuildRate/mib, r.Baseline, r.Ratio)
			return nil
		},
	}
	diskFlags(cmd, &c, &rate, 0)
	cmd.Flags().Int64Var(&size, "mib", 768, "size of the files on the disk")
	return cmd
}
