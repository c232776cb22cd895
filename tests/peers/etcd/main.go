// Etcd compares durable puts into a replicated object with those into etcd, each with three members
// on this machine and on the same disk. See docs/performance.md.
package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"text/tabwriter"
	"time"

	flag "github.com/spf13/pflag"

	"dfs/tests/bench"
)

func main() {
	puts := bench.Puts{Worker: worker}
	flag.IntVar(&puts.Callers, "callers", 64, "concurrent callers")
	flag.IntVar(&puts.Size, "size", 256, "bytes in a value")
	flag.DurationVar(&puts.Time, "duration", 3*time.Second, "length of one measurement")
	flag.DurationVar(&puts.WarmUp, "warmup", time.Second, "load before each measurement")
	flag.StringVar(&puts.Dir, "dir", os.TempDir(), "directory for temporary data directories")
	flag.StringVar(&puts.Transport, "transport", "tls", "between the nodes of dfs: tcp or tls; etcd uses no TLS")
	flag.StringVar(&puts.Profile, "cpuprofile", "", "prefix of the files for profiles of the embedded nodes")
	rounds := flag.Int("rounds", 3, "measurements of each case, of which the median is shown")
	child := flag.Bool("worker", false, "run as a replica, on the requests in the standard input")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	if *child {
		err = bench.RunWorker(ctx, os.Stdin, os.Stdout)
	} else {
		err = compare(ctx, puts, max(*rounds, 1))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "etcd:", err)
		os.Exit(1)
	}
}

func worker(ctx context.Context) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/proc/self/exe", "--worker")
	cmd.Stderr = os.Stderr
	return cmd
}

// compare measures every case in each round, on new clusters, and prints the medians.
func compare(ctx context.Context, puts bench.Puts, rounds int) error {
	cases := []struct {
		name    string
		measure func(context.Context) (bench.PutsResult, error)
		results []bench.PutsResult
	}{
		{name: "etcd, callers use the leader", measure: measureEtcd(puts, true)},
		{name: "etcd, callers use all members", measure: measureEtcd(puts, false)},
		{name: "dfs, callers in the replicas", measure: puts.Embedded},
		{name: "dfs, callers in another process", measure: puts.Connected},
	}
	for round := range rounds {
		for i, c := range cases {
			fmt.Fprintf(os.Stderr, "round %d: %s\n", round+1, c.name)
			result, err := c.measure(ctx)
			if err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			cases[i].results = append(c.results, result)
		}
	}
	best := max(median(cases[0].results).PerSecond, median(cases[1].results).PerSecond)
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "CASE\tPUTS/S\tP50\tP99\tCPU/PUT\tRATE:BEST ETCD")
	for _, c := range cases {
		r := median(c.results)
		fmt.Fprintf(w, "%s\t%.0f\t%s\t%s\t%s\t%.2f\n", c.name, r.PerSecond, bench.FormatDuration(r.Latency.P50),
			bench.FormatDuration(r.Latency.P99), bench.FormatDuration(r.Cost), r.PerSecond/best)
	}
	return w.Flush()
}

func median(results []bench.PutsResult) bench.PutsResult {
	slices.SortFunc(results, func(a, b bench.PutsResult) int { return cmp.Compare(a.PerSecond, b.PerSecond) })
	return results[(len(results)-1)/2]
}
