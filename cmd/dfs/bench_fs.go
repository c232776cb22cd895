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

	"dfs/internal/api/control"
	"dfs/internal/bench"
	"dfs/internal/cli/devcluster"
	"dfs/internal/linux/mountpoint"

	"github.com/spf13/cobra"
)

func newBenchFS(e *env) *cobra.Command {
	var c bench.FS
	var o devcluster.Options
	var cluster, dev, plain, asJSON bool
	var against string
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "fs DIR...",
		Short: "Measure a filesystem through its mounts",
		Long: `Run file workloads in directories on one or more mounts of a filesystem, and report throughput and
latency. Rounds alternate with a baseline: go-fuse's loopback filesystem on the same disk, which
shows the cost of FUSE alone. RATIO is the throughput relative to that baseline.

The nodes of --cluster are set up with dfs init and dfs join, and use TCP with TLS. With --against,
the baseline is a second such cluster that runs another dfs binary. The rates of untar, git clone
and rm -rf are in entries of the tree. The dd workload bypasses the filesystem, and shows the most
that three replicas on this disk could write.

Workloads:
  ` + strings.Join(bench.WorkloadNames(), "\n  "),
		Example: `  dfs bench fs --cluster
  dfs bench fs /tmp/dfs/mnt1 /tmp/dfs/mnt2 /tmp/dfs/mnt3 --disk /tmp
  dfs bench fs --cluster --only stat,rename --rounds 5
  dfs bench fs --cluster --against /usr/bin/dfs`,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if cluster == (len(args) > 0) {
				return usageError("for example: dfs bench fs --cluster", "give either directories or --cluster")
			}
			if !cluster && (dev || against != "") || plain && against != "" {
				return usageError("for example: dfs bench fs --cluster --against /usr/bin/dfs",
					"--against and --dev need --cluster, and --against excludes --alone")
			}
			self, err := executable()
			if err != nil {
				return err
			}
			c.Dirs = args
			if against != "" {
				if against, err = findBinary(against); err != nil {
					return err
				}
				var stop func() error
				if c.Against, stop, err = e.benchCluster(cmd.Context(), against, c.DiskDir, dev, o); err != nil {
					return err
				}
				defer func() { err = errors.Join(err, stop()) }()
			}
			if cluster {
				var stop func() error
				if c.Dirs, stop, err = e.benchCluster(cmd.Context(), self, c.DiskDir, dev, o); err != nil {
					return err
				}
				defer func() { err = errors.Join(err, stop()) }()
			}
			c.Pids, c.AgainstPids = serverPIDs(cmd.Context(), c.Dirs), serverPIDs(cmd.Context(), c.Against)
			if !plain {
				c.Baseline = func(ctx context.Context, dir, mount string) *exec.Cmd {
					w := exec.CommandContext(context.WithoutCancel(ctx), self, "bench", "loopback", dir, mount,
						"--timeout", timeout.String())
					w.Stderr = e.stderr
					return w
				}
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
	f.BoolVar(&cluster, "cluster", false, "run on a temporary local cluster, with TCP and TLS")
	f.BoolVar(&dev, "dev", false, "for --cluster: use Unix sockets without TLS, as dfs dev does")
	f.StringVar(&against, "against", "", "for --cluster: use a cluster of this dfs `binary` as the baseline")
	f.IntVar(&o.Nodes, "nodes", 3, "number of nodes for --cluster")
	f.StringVar(&o.Consistency, "consistency", "", "consistency mode for --cluster: causal or strict")
	f.StringVar(&c.DiskDir, "disk", os.TempDir(), "directory on the disk that the filesystem stores its data on")
	f.BoolVar(&c.Drop, "drop-caches", true, "drop the kernel's caches before cold reads (needs root)")
	f.BoolVar(&plain, "alone", false, "skip the loopback baseline")
	f.DurationVar(&timeout, "floor-timeout", 0, "entry and attribute cache timeout of the loopback mount")
	f.StringSliceVar(&c.Only, "only", nil, "run only these workloads and their prerequisites")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.Float64Var(&c.Scale, "scale", 1, "factor for the size of each workload")
	f.BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

// findBinary returns the absolute path of a program.
func findBinary(name string) (string, error) {
	path, err := exec.LookPath(name)
	if err != nil {
		return "", usageError("give the path of a dfs binary", "%v", err)
	}
	return filepath.Abs(path)
}

// benchCluster starts a cluster of binary in a temporary directory. stop shuts it down and removes
// it.
func (e *env) benchCluster(ctx context.Context, binary, disk string, dev bool, o devcluster.Options) (mounts []string,
	stop func() error, err error) {
	if err := mountpoint.CheckFUSE("/dev/fuse"); err != nil {
		return nil, nil, refused{err}
	}
	top, err := os.MkdirTemp(disk, "dfs-bench-cluster-")
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	var c *devcluster.Cluster
	if dev {
		c, err = devcluster.Create(top, o)
	} else {
		c, err = devcluster.Deploy(ctx, binary, top, o)
	}
	if err != nil {
		return nil, nil, errors.Join(err, os.RemoveAll(top))
	}
	stop = func() error { return errors.Join(e.stop(c, c.Nodes), c.Close(), os.RemoveAll(top)) }
	if dev {
		if _, err = c.Start(ctx, binary, c.Nodes); err == nil {
			err = c.AwaitSettled(ctx)
		}
	}
	if err != nil {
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
		fmt.Fprint(w, "\tBASELINE\tP50\tP99\tCPU EACH\tRATIO")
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
