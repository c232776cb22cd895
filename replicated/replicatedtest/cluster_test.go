package replicatedtest_test

import (
	"testing"

	"dfs/replicated"
	"dfs/replicated/replicatedtest"
)

var (
	counters = replicated.NewType[int]("counter")
	add      = replicated.NewUpdate(counters, "add", func(sum *int, _ replicated.Stamp, n int) (int, error) {
		*sum += n
		return *sum, nil
	})
)

func TestStopAndRestart(t *testing.T) {
	c, ctx := replicatedtest.Start(t, 3), t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	increment := func(i, want int) {
		t.Helper()
		counter, err := replicated.Open(ctx, c.Node(i), counters, "hits", replicated.Options{})
		must(err)
		defer counter.Close()
		update, err := add.Send(ctx, counter.Shard(0), 1)
		must(err)
		if got, err := update.Reply(ctx); got != want || err != nil || c.Node(i).ID() != i+1 {
			t.Fatalf("node %d has the sum %d, %v; want %d at node %d", c.Node(i).ID(), got, err, want, i+1)
		}
		must(update.Durable(ctx)) // only then does the update outlast the end of a majority
	}
	must(c.Stop(0))
	increment(2, 1)
	must(c.Stop(1))
	must(c.Stop(2))
	for i := range 3 {
		must(c.Restart(ctx, i))
	}
	must(c.Settle(ctx))
	increment(0, 2)
}
