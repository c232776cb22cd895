package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/internal/bench"
	"dfs/internal/control"
	"dfs/internal/devcluster"
	"dfs/internal/mountpoint"

	"github.com/spf13/cobra"
)

func newBenchFS(e *env) *cobra.Command {
	var c bench.FS
	var o devcluster.Options
	var cluster, plain, asJSON bool
	var disk string
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "fs DIR...",
		Short: "Measure a filesystem through its mounts",
		Long: `Run file workloads in directories on one or more mounts of a filesystem, and report throughput and
latency. Rounds alternate with a baseline: go-fuse's loopback filesystem on the same disk, which
shows the cost of FUSE alone. RATIO is the throughput relative to that baseline.

Workloads:
  ` + strings.Join(bench.WorkloadNames(), "\n  "),
		Example: `  dfs bench fs --cluster
  dfs bench fs /tmp/dfs/mnt1 /tmp/dfs/mnt2 /tmp/dfs/mnt3 --disk /tmp
  dfs bench fs --cluster --only stat,rename --rounds 5`,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if cluster == (len(args) > 0) {
				return usageError("for example: dfs bench fs --cluster", "give either directories or --cluster")
			}
			c.Dirs = args
			if cluster {
				var stop func() error
				if c.Dirs, stop, err = e.benchCluster(cmd.Context(), disk, o); err != nil {
					return err
				}
				defer func() { err = errors.Join(err, stop()) }()
			}
			if !plain {
				c.DiskDir = disk
			}
			c.Pids = serverPIDs(cmd.Context(), c.Dirs)
			self, err := executable()
			if err != nil {
				return err
			}
			c.Baseline = func(ctx context.Context, dir, mount string) *exec.Cmd {
				w := exec.CommandContext(context.WithoutCancel(ctx), self, "bench", "loopback", dir, mount, "--timeout",
					timeout.String())
				w.Stderr = e.stderr
				return w
			}
			c.Progress = e.benchProgress(asJSON)
			rows, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if asJSON {
				return e.printJSON(rows)
			}
			e.print("%s", fsText(rows))
			return nil
		},
	}
	f := cmd.Flags()
	f.BoolVar(&cluster, "cluster", false, "run on a temporary local cluster")
	f.IntVar(&o.Nodes, "nodes", 3, "number of nodes for --cluster")
	f.StringVar(&o.Consistency, "consistency", "", "consistency mode for --cluster: causal or strict")
	f.StringVar(&disk, "disk", os.TempDir(), "directory on the disk that the filesystem stores its data on")
	f.BoolVar(&c.Drop, "drop-caches", true, "drop the kernel's caches before cold reads (needs root)")
	f.BoolVar(&plain, "alone", false, "skip the loopback baseline")
	f.DurationVar(&timeout, "floor-timeout", 0, "entry and attribute cache timeout of the loopback mount")
	f.StringSliceVar(&c.Only, "only", nil, "run only these workloads and their prerequisites")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.Float64Var(&c.Scale, "scale", 1, "factor for the size of each workload")
	f.BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// benchCluster starts a cluster in a temporary directory. stop shuts it down and removes it.
func (e *env) benchCluster(ctx context.Context, disk string, o devcluster.Options) (mounts []string, stop func() error,
	err error) {
	if err := mountpoint.CheckFUSE("/dev/fuse"); err != nil {
		return nil, nil, refused{err}
	}
	top, err := os.MkdirTemp(disk, "dfs-bench-cluster-")
	if err != nil {
		return nil, nil, err
	}
	remove := func() error { return os.RemoveAll(top) }
	c, err := devcluster.Create(filepath.Join(top, "cluster"), o)
	if err != nil {
		return nil, nil, errors.Join(err, remove())
	}
	stop = func() error { return errors.Join(e.stop(c, c.Nodes), c.Close(), remove()) }
	if _, err := start(ctx, c, c.Nodes, time.Minute); err != nil {
		return nil, nil, errors.Join(err, stop())
	}
	for _, n := range c.Nodes {
		mounts = append(mounts, n.Config.Mount)
	}
	return mounts, stop, nil
}

// serverPIDs returns the process IDs of the local nodes that serve dirs.
func serverPIDs(ctx context.Context, dirs []string) (pids []int) {
	for _, dir := range dirs {
		if data, ok := nodeOf(dir); ok {
			if st, err := control.GetStatus(ctx, data); err == nil && !slices.Contains(pids, st.PID) {
				pids = append(pids, st.PID)
			}
		}
	}
	return pids
}

// newBenchLoopback returns the hidden command that serves the baseline mount until stdin closes.
func newBenchLoopback(e *env) *cobra.Command {
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:    "loopback",
		Hidden: true,
		Args:   needArgs("a directory", "a mount point"),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := context.WithCancel(context.WithoutCancel(cmd.Context()))
			go func() {
				_, _ = e.stdin.Read(make([]byte, 1))
				stop()
			}()
			return bench.Loopback(ctx, args[0], args[1], timeout, e.stdout)
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", 0, "entry and attribute cache timeout")
	return cmd
}

func fsText(rows []bench.FSResult) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "WORKLOAD\tRATE\tP50\tP99\tP99.9\tCPU EACH")
	compared := len(rows) > 0 && rows[0].Baseline != nil
	if compared {
		fmt.Fprint(w, "\tLOOPBACK\tP50\tP99\tCPU EACH\tRATIO")
	}
	fmt.Fprintln(w)
	for _, r := range rows {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s", r.Name, rateText(r.Rate, r.Unit), latencyText(r.Latency, true),
			bench.FormatDuration(r.CPU))
		if f := r.Baseline; f != nil {
			fmt.Fprintf(w, "\t%s\t%s\t%s\t%.2f", rateText(f.Rate, r.Unit), latencyText(f.Latency, false),
				bench.FormatDuration(f.CPU), r.Ratio)
		}
		if r.Stale > 0 {
			fmt.Fprintf(w, "\t%.1f %% stale", 100*r.Stale)
		}
		fmt.Fprintln(w)
	}
	w.Flush()
	return b.String()
}

func rateText(rate float64, unit string) string { return fmt.Sprintf("%.0f %s", rate, unit) }

func latencyText(p bench.Percentiles, all bool) string {
	times := []string{"", "", ""}
	if p.N > 0 {
		times = []string{bench.FormatDuration(p.P50), bench.FormatDuration(p.P99), bench.FormatDuration(p.P999)}
	}
	if !all {
		times = times[:2]
	}
	return strings.Join(times, "\t")
}
