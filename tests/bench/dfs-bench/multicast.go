package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"dfs/tests/bench"

	"github.com/spf13/cobra"
)

func newMulticast(e *env) *cobra.Command {
	c := bench.Multicast{Latency: true}
	var sizes, senders []string
	cmd := &cobra.Command{
		Use:   "multicast",
		Short: "Measure atomic multicast, without log and filesystem",
		Long: `Start member processes that multicast to each other over TCP on this machine. Report the delivery
rate of all senders together, as seen by the slowest member, and the latency from send to delivery
with one message in flight. BARE columns are ratios to plain TCP between the same processes.`,
		Example: `  dfs-bench multicast
  dfs-bench multicast --sizes 256,64k --senders all
  dfs-bench multicast --in-process --sizes 64`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var err error
			if c.Sizes, err = parseSizes(sizes); err != nil {
				return err
			}
			if c.Senders, err = parseSenders(senders, c.Members); err != nil {
				return err
			}
			c.Worker = worker
			if c.Fabric != "tcp" && c.Fabric != "tls" && c.Fabric != "verbs" {
				return usageError("one of: tcp, tls, verbs", "unknown fabric %q", c.Fabric)
			}
			c.Progress = e.progress
			rows, err := c.Run(cmd.Context())
			if err != nil {
				return err
			}
			if e.asJSON {
				return printJSON(rows)
			}
			fmt.Print(multicastText(rows))
			return nil
		},
	}
	f := cmd.Flags()
	f.IntVar(&c.Members, "members", 3, "members of the group")
	f.StringSliceVar(&senders, "senders", []string{"all", "one"}, "how many members send: all, one, or numbers")
	f.StringSliceVar(&sizes, "sizes", []string{"64", "256", "4k", "64k", "1m"}, "sizes of messages")
	f.IntVar(&c.Window, "window", 5000, "messages that a sender has in flight")
	f.IntVar(&c.Ring, "ring", 16<<20, "bytes of a sender's ring, a power of two")
	f.DurationVar(&c.Time, "time", 2*time.Second, "measurement time per case")
	f.DurationVar(&c.WarmUp, "warm-up", 300*time.Millisecond, "warm-up time per case")
	f.IntVar(&c.Rounds, "rounds", 3, "number of rounds; medians are reported")
	f.StringVar(&c.Fabric, "fabric", "tcp", "between processes: tcp, tls, or verbs for an RDMA adapter of this machine")
	f.BoolVar(&c.InProcess, "in-process", false, "all members in one process, over shared memory")
	f.BoolVar(&c.Latency, "latency", true, "also measure latency with one message in flight")
	f.StringVar(&c.Profile, "profile", "", "directory to write CPU profiles to")
	return cmd
}

// newMember returns the hidden command that runs one benchmark worker.
func newMember() *cobra.Command {
	return &cobra.Command{
		Use:    "member",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// Ignore interrupts: the parent stops its workers.
			return bench.RunWorker(context.WithoutCancel(cmd.Context()), os.Stdin, os.Stdout)
		},
	}
}

// parseSizes parses byte counts with an optional suffix k (KiB) or m (MiB).
func parseSizes(texts []string) ([]int, error) {
	var all []int
	for _, text := range texts {
		digits, unit := strings.ToLower(text), 1
		if s, ok := strings.CutSuffix(digits, "k"); ok {
			digits, unit = s, 1<<10
		} else if s, ok := strings.CutSuffix(digits, "m"); ok {
			digits, unit = s, 1<<20
		}
		n, err := strconv.Atoi(digits)
		if err != nil || n < 1 || n > 1<<30/unit {
			return nil, usageError("for example: --sizes 256,64k,1m", "%q is not a size", text)
		}
		all = append(all, n*unit)
	}
	return all, nil
}

func parseSenders(texts []string, members int) ([]int, error) {
	var all []int
	for _, text := range texts {
		n := members
		switch text {
		case "all":
		case "one":
			n = 1
		default:
			var err error
			if n, err = strconv.Atoi(text); err != nil || n < 1 || n > members {
				return nil, usageError("for example: --senders all,one",
					"invalid sender count %q: want all, one or a number up to %d", text, members)
			}
		}
		all = append(all, n)
	}
	return all, nil
}

func multicastText(rows []bench.MulticastResult) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	compared := len(rows) > 0 && rows[0].Limit > 0
	fmt.Fprint(w, "SENDERS\tSIZE\tMESSAGES/S\tMB/S\tBATCH\tCPUS\tCPU/MSG\t")
	if compared {
		fmt.Fprint(w, "RATE:BARE\tCPU:BARE\t")
	}
	fmt.Fprint(w, "LATENCY P50\tP99\tP99.9\tCPU\t")
	if compared {
		fmt.Fprint(w, "P50:BARE\tCPU:BARE\t")
	}
	fmt.Fprintln(w)
	for _, r := range rows {
		fmt.Fprintf(w, "%d of %d\t%s\t%.0f\t%.1f\t%.1f\t%.2f\t%s\t", r.Senders, r.Members, bench.FormatSize(r.Size),
			r.PerSecond, r.BytesRate/1e6, r.Batch, r.CPU, bench.FormatDuration(r.Cost))
		if compared {
			fmt.Fprintf(w, "%.2f\t%.2f\t", r.Ratio, float64(r.Cost)/float64(max(r.LimitCost, 1)))
		}
		if p := r.Closed; p != nil {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t", bench.FormatDuration(p.P50), bench.FormatDuration(p.P99),
				bench.FormatDuration(p.P999), bench.FormatDuration(r.ClosedCost))
		}
		if p := r.Bare; p != nil {
			fmt.Fprintf(w, "%.2f\t%.2f\t", float64(r.Closed.P50)/float64(max(p.P50, 1)),
				float64(r.ClosedCost)/float64(max(r.BareCost, 1)))
		}
		fmt.Fprintln(w)
	}
	w.Flush()
	return b.String()
}
