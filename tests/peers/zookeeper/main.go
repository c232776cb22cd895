// Zookeeper compares the calvin example on dfs with the same program sequenced by ZooKeeper. See
// docs/performance.md.
package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	flag "github.com/spf13/pflag"

	"dfs/examples/calvin/ledger"
)

const replicas = 3

var (
	duration = flag.Duration("duration", time.Second, "length of one measurement")
	rounds   = flag.Int("rounds", 3, "measurements of each workload, of which the median is shown")
	warmup   = flag.Duration("warmup", 20*time.Second, "load on each sequencer before the measurements")
	batches  = flag.IntSlice("batches", []int{1, 10, 100, 1000}, "transactions in a batch")
	clients  = flag.IntSlice("clients", []int{1, 16, 256}, "clients at each replica")
	profile  = flag.String("cpuprofile", "", "write a profile of the first replica to this file")
	child    = flag.Bool("replica", false, "run as a replica, on the requests in the standard input")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	run := compare
	if *child {
		run = serve
	}
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "zookeeper:", err)
		os.Exit(1)
	}
}

func compare(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "dfs-calvin-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	c, err := startCluster(ctx, dir)
	if err != nil {
		return err
	}
	defer c.stop()

	fmt.Printf("Calvin on %d replicas, with data in %s. Warming up.\n", replicas, dir)
	for _, s := range systems {
		for range *warmup / time.Second {
			if _, err := c.measure(s, ledger.Workload{Clients: 64, BatchSize: 1, Duration: time.Second}); err != nil {
				return err
			}
		}
	}
	fmt.Printf("Medians of %d rounds: transactions a second, latency of a batch, CPU time of a transaction.\n\n", *rounds)
	fmt.Println("| batch | clients | dfs | ZooKeeper, pipelined | ratio | ZooKeeper, merged | ratio |")
	fmt.Println("|---|---|---|---|---|---|---|")
	for _, batch := range *batches {
		for _, n := range *clients {
			r, err := medians(c, ledger.Workload{Clients: n, BatchSize: batch, Duration: *duration})
			if err != nil {
				return err
			}
			fmt.Printf("| %d | %d | %v | %v | %.1f | %v | %.1f |\n", batch, n*replicas, r[dfs],
				r[pipelined], r[dfs].rate/r[pipelined].rate, r[merged], r[dfs].rate/r[merged].rate)
		}
	}
	fmt.Println("\nAfter every measurement, all replicas and all replies agreed with a serial run.")
	return nil
}

// medians measures the systems in turn, each round beginning with another, and returns the result
// with the median rate of each.
func medians(c *cluster, w ledger.Workload) (map[system]result, error) {
	all := map[system][]result{}
	for round := range max(1, *rounds) {
		for i := range systems {
			s := systems[(round+i)%len(systems)]
			r, err := c.measure(s, w)
			if err != nil {
				return nil, fmt.Errorf("%s, %+v: %w", s, w, err)
			}
			all[s] = append(all[s], r)
		}
	}
	median := map[system]result{}
	for s, results := range all {
		slices.SortFunc(results, func(a, b result) int { return cmp.Compare(a.rate, b.rate) })
		median[s] = results[len(results)/2]
	}
	return median, nil
}
