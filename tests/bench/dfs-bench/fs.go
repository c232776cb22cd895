package main

import (
	"cmp"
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
	"dfs/internal/cli/devcluster"
	"dfs/internal/linux/mountpoint"
	"dfs/tests/bench"
	"dfs/tests/delay"

	"github.com/spf13/cobra"
)

func newFS(e *env) *cobra.Command {
	var c bench.FS
	var o devcluster.Options
	var cluster, plain bool
	var clients, clientLink int
	var against, againstOptions string
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "fs DIR...",
		Short: "Measure a filesystem through its mounts",
		Long: `Run file workloads in directories on one or more mounts of a filesystem, and report throughput and
latency. Rounds alternate with a baseline: go-fuse's loopback filesystem on the same disk, which
shows the cost of FUSE alone. RATIO is the throughput relative to that baseline.

The nodes of --cluster are set up with dfs init and dfs join, and use TCP with TLS. With --against,
the baseline is a second such cluster that runs another dfs binary. The rates of untar, git
and rm -rf are in entries of the tree. The dd workload bypasses the filesystem, and shows the most
that three replicas on this disk could write. The workloads of a snapshot run only if --only names them.
Cold reads and first reads use a mount that has not written the files, if there are several mounts.

Workloads:
  ` + strings.Join(bench.WorkloadNames(), "\n  "),
		Example: `  dfs-bench fs --cluster
  dfs-bench fs /tmp/dfs/mnt1 /tmp/dfs/mnt2 /tmp/dfs/mnt3 --disk /tmp
  dfs-bench fs --cluster --only stat,rename --rounds 5
  dfs-bench fs --cluster --against /usr/bin/dfs`,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if cluster == (len(args) > 0) {
				return usageError("for example: dfs-bench fs --cluster", "give either directories or --cluster")
			}
			if against != "" && (!cluster || plain) {
				return usageError("for example: dfs-bench fs --cluster --against /usr/bin/dfs",
					"--against needs --cluster and excludes --alone")
			}
			if len(c.Against) > 0 && (against != "" || plain) {
				return usageError("for example: dfs-bench fs /mnt/new --against-dir /mnt/old",
					"--against-dir excludes --against and --alone")
			}
			if againstOptions != "" && (against == "" || clients == 0) {
				return usageError("add --against and --clients", "--against-options applies to the clients of a baseline")
			}
			if clientLink > 0 && (!cluster || clients == 0 || e.roundTrip > 0) {
				return usageError("add --cluster and --clients", "--client-link needs clients, and excludes --round-trip")
			} else if clientLink > 0 {
				if err := slowClients(clientLink); err != nil {
					return err
				}
			}
			c.Dirs, c.AgainstPids = args, serverPIDs(c.Against)
			if against != "" {
				if against, err = findBinary(against); err != nil {
					return err
				}
				var stop func() error
				theirs := clientOptions{clients, againstOptions, clientLink > 0}
				c.Against, c.AgainstPids, stop, err = deploy(cmd.Context(), against, c.DiskDir, o, theirs)
				if err != nil {
					return err
				}
				defer func() { err = errors.Join(err, stop()) }()
			}
			if cluster {
				var binary string
				if binary, err = e.binary(); err != nil {
					return err
				}
				var stop func() error
				ours := clientOptions{clients, "", clientLink > 0}
				if c.Dirs, c.Pids, stop, err = deploy(cmd.Context(), binary, c.DiskDir, o, ours); err != nil {
					return err
				}
				defer func() { err = errors.Join(err, stop()) }()
			} else {
				c.Pids = serverPIDs(c.Dirs)
			}
			if !plain {
				c.Baseline = func(ctx context.Context, dir, mount string) *exec.Cmd {
					return self(context.WithoutCancel(ctx), "loopback", dir, mount, "--timeout", timeout.String())
				}
			}
			c.Progress = e.progress
			rows, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if e.asJSON {
				return printJSON(rows)
			}
			fmt.Print(fsText(rows))
			return nil
		},
	}
	f := cmd.Flags()
	f.BoolVar(&cluster, "cluster", false, "run on a temporary local cluster, with TCP and TLS")
	f.StringVar(&against, "against", "", "for --cluster: use a cluster of this dfs `binary` as the baseline")
	f.StringSliceVar(&c.Against, "against-dir", nil, "use these `directories` of another filesystem as the baseline")
	f.StringVar(&againstOptions, "against-options", "", "for --against and --clients: mount `options` of the baseline")
	f.IntVar(&clients, "clients", 0, "for --cluster: run the workloads on this many clients instead of the nodes")
	f.IntVar(&clientLink, "client-link", 0, "for --clients: limit their link to this many `Mbit/s` (needs root and tc)")
	f.IntVar(&o.Nodes, "nodes", 3, "number of nodes for --cluster")
	f.StringVar(&c.DiskDir, "disk", os.TempDir(), "directory on the disk that the filesystem stores its data on")
	f.BoolVar(&c.Drop, "drop-caches", true, "drop the kernel's caches before cold reads (needs root)")
	f.BoolVar(&plain, "alone", false, "skip the loopback baseline")
	f.DurationVar(&timeout, "floor-timeout", 0, "entry and attribute cache timeout of the loopback mount")
	f.StringSliceVar(&c.Only, "only", nil, "run only these workloads and their prerequisites")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.Float64Var(&c.Scale, "scale", 1, "factor for the size of each workload")
	return cmd
}

// clientOptions describes the clients of a cluster.
type clientOptions struct {
	count int
	mount string // options
	slow  bool   // they use delay.SlowLink
}

// deploy starts a cluster of binary in a temporary directory below disk, and returns its mounts and
// processes. If there are clients, it returns only their mounts. stop shuts the cluster down and removes it.
func deploy(
	ctx context.Context, binary, disk string, o devcluster.Options, clients clientOptions,
) (mounts []string, pids []int, stop func() error, err error) {
	if err := mountpoint.CheckFUSE("/dev/fuse"); err != nil {
		return nil, nil, nil, err
	}
	top, err := os.MkdirTemp(disk, "dfs-bench-cluster-")
	if err != nil {
		return nil, nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	useSlowLink := func(slow bool) error {
		if !clients.slow {
			return nil
		}
		return delay.UseSlowLink(slow)
	}
	if err := useSlowLink(false); err != nil {
		return nil, nil, nil, errors.Join(err, os.RemoveAll(top))
	}
	c, err := devcluster.Deploy(ctx, binary, top, o)
	if err != nil {
		return nil, nil, nil, errors.Join(err, os.RemoveAll(top))
	}
	stop = func() error {
		_, err := c.Stop(c.All())
		return errors.Join(err, c.Close(), os.RemoveAll(top))
	}
	for range clients.count {
		if err := cmp.Or(useSlowLink(true), c.DeployClient(ctx, clients.mount)); err != nil {
			return nil, nil, nil, errors.Join(err, stop())
		}
	}
	for _, n := range c.All() {
		mounts = append(mounts, n.Config.Mount)
	}
	pids = serverPIDs(mounts)
	if clients.count > 0 {
		mounts = mounts[len(c.Nodes):]
	}
	return mounts, pids, stop, nil
}

// serverPIDs returns the process IDs of the local nodes that serve dirs.
func serverPIDs(dirs []string) (pids []int) {
	mounts, _ := mountpoint.List()
	for _, m := range mounts {
		below := func(dir string) bool {
			dir, _ = filepath.Abs(dir)
			return strings.HasPrefix(dir+"/", m.Path+"/")
		}
		if m.Type == mountpoint.Type && slices.ContainsFunc(dirs, below) {
			if pid, _ := control.Holder(m.Source); pid > 0 && !slices.Contains(pids, pid) {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

// newLoopback returns the hidden command that serves the baseline mount until stdin closes.
func newLoopback() *cobra.Command {
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:    "loopback",
		Hidden: true,
		Args:   cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := context.WithCancel(context.WithoutCancel(cmd.Context()))
			go func() {
				_, _ = os.Stdin.Read(make([]byte, 1))
				stop()
			}()
			return bench.Loopback(ctx, args[0], args[1], timeout, os.Stdout)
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

func rateText(rate float64, unit string) string {
	if rate < 10 {
		return fmt.Sprintf("%.2f %s", rate, unit)
	}
	return fmt.Sprintf("%.0f %s", rate, unit)
}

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
