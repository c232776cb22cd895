// Calvin runs multi-key transactions on three replicas with deterministic locking, and checks them
// against a serial run. See README.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"slices"
	"sync"
	"time"

	"dfs/examples/calvin/ledger"
	"dfs/replicated/replicatedtest"
)

const nodes = 3

func main() {
	if err := run(os.Stdout, time.Second); err != nil {
		log.Fatal(err)
	}
}

// A bank is a cluster with a replica of one ledger on each node.
type bank struct {
	cluster  *replicatedtest.Cluster
	replicas [nodes]*ledger.Replicated
	workload ledger.Workload
	records  []ledger.Record
	out      io.Writer
}

func run(out io.Writer, phase time.Duration) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	dir, err := os.MkdirTemp("", "calvin-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	b := &bank{out: out, workload: ledger.Workload{Clients: 16, BatchSize: 100, Duration: phase}}
	if b.cluster, err = replicatedtest.New(ctx, dir, nodes); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.cluster.Close()) }()
	for i := range nodes {
		if err := b.open(ctx, i); err != nil {
			return err
		}
	}

	fmt.Fprintf(out, "%d clients at each node submit payments in batches of %d. Each locks five accounts.\n\n",
		b.workload.Clients, b.workload.BatchSize)
	for _, p := range []struct {
		name   string
		active int // nodes with clients
		event  func() error
	}{
		{"three nodes", 3, func() error { return nil }},
		{"node 3 stops", 2, func() error { return b.cluster.Stop(2) }},
		{"node 3 returns", 2, func() error { return b.restart(ctx, 2) }},
		{"three nodes", 3, func() error { return nil }},
	} {
		if err := b.load(ctx, p.name, p.active, p.event); err != nil {
			return err
		}
	}
	return b.audit(ctx)
}

func (b *bank) open(ctx context.Context, i int) (err error) {
	b.replicas[i], err = ledger.Open(ctx, b.cluster.Node(i), "bank")
	return err
}

func (b *bank) restart(ctx context.Context, i int) error {
	if err := b.cluster.Restart(ctx, i); err != nil {
		return err
	}
	return b.open(ctx, i)
}

// load runs the workload at the first n nodes, and calls event in the middle of it.
func (b *bank) load(ctx context.Context, name string, n int, event func() error) error {
	records := make([][]ledger.Record, n)
	errs := make([]error, n)
	var clients sync.WaitGroup
	for i := range n {
		clients.Go(func() { records[i], errs[i] = b.workload.Run(ctx, b.replicas[i]) })
	}
	time.Sleep(b.workload.Duration / 2)
	err := event()
	clients.Wait()
	if err := errors.Join(append(errs, err)...); err != nil {
		return err
	}
	outcomes := map[bool]int{}
	for _, r := range slices.Concat(records...) {
		b.records = append(b.records, r)
		for _, committed := range r.Receipt.Committed {
			outcomes[committed]++
		}
	}
	fmt.Fprintf(b.out, "%-15s %8d committed, %7d refused for lack of funds\n", name, outcomes[true], outcomes[false])
	return nil
}

// audit compares every reply and every replica with a serial run.
func (b *bank) audit(ctx context.Context) error {
	want, err := ledger.RunSerially(b.records)
	if err != nil {
		return err
	}
	fmt.Fprintf(b.out, "\nserial run      %x\n", want[:12])
	for i, replica := range b.replicas {
		got, err := replica.Digest(ctx)
		if err != nil {
			return err
		}
		fmt.Fprintf(b.out, "node %d          %x\n", i+1, got[:12])
		if got != want {
			return fmt.Errorf("node %d differs from the serial run", i+1)
		}
	}
	fmt.Fprintf(b.out, "\nAll replicas and all %d replies agree with the serial run.\n", len(b.records)*b.workload.BatchSize)
	return nil
}
