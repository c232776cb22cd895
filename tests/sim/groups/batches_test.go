package groups

import (
	"context"
	"testing"
	"time"

	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/shards/group"
)

// batchCosts is what a cluster spends on one durable batch of a program, on average.
type batchCosts struct {
	messages float64 // in the batch
	syncs    float64 // of all nodes
	packets  float64 // from one node to another
}

// measureBatches runs a program on each of the first nodes of three. Each of its callers repeats: send a
// message, wait until it is delivered, and then until it is durable.
func measureBatches(t *testing.T, programs, callers int) (each batchCosts) {
	t.Helper()
	b := newTestbed(3, 3)
	b.hubs = true
	messages, batches := 0, map[*client.Batch]bool{}
	total := func() (c batchCosts) {
		for _, m := range b.machines {
			c.syncs += float64(m.stores[group.First].opened.log.Syncs())
			c.packets += float64(m.packets)
		}
		return c
	}
	failed := b.try(func() {
		b.start()
		b.plan()
		b.charging = true
		for _, m := range b.machines[:programs] {
			m.process.spawn(func() {
				runCallers(m.process, callers, func(batch *client.Batch) { messages, batches[batch] = messages+1, true })
			})
		}
		b.runFor(20*time.Millisecond, nil)
		before := total()
		messages, batches = 0, map[*client.Batch]bool{}
		b.runFor(50*time.Millisecond, nil)
		after, n := total(), float64(len(batches))
		each = batchCosts{float64(messages) / n, (after.syncs - before.syncs) / n, (after.packets - before.packets) / n}
	})
	if failed != "" || len(batches) == 0 {
		t.Fatalf("%d batches after %v: %s\n%s", len(batches), b.now(), failed, b.trace.last())
	}
	t.Logf("%d programs with %d callers: %+.2f", programs, callers, each)
	return each
}

// runCallers starts the callers of one program. They report the batch of each message that is durable.
func runCallers(p *process, callers int, durable func(*client.Batch)) {
	ctx, stream := context.Background(), streams.ID{Name: "batches"}
	check := func(err error) {
		if err != nil {
			fail("GS7: a program on %s has failed: %v", name(p.id), err)
		}
	}
	c := client.New(client.Config{Dial: p.hub.Dial, Scheduler: p.scheduler()})
	check(c.Complete(ctx, &streams.Op{Code: streams.Create, Stream: stream}))
	var sender *client.Sender
	for i := range callers {
		if i == callers/2 { // tasks run in the order of their creation, so the sender gets a turn among its callers
			sender = c.NewSender(client.SenderConfig{Stream: stream})
		}
		p.spawn(func() {
			for p.sleep(time.Duration(i) * linkDelay); ; { // they begin in different batches
				batch, _, err := sender.Send(ctx, []byte("message"))
				check(err)
				_, err = batch.Wait(ctx)
				check(err)
				check(batch.Sync(ctx))
				durable(batch)
			}
		})
	}
}

// The callers of a program come to share one batch, and the request to sync it travels with it. That
// leaves 8 packets: the batch to 2 peers, their 4 acknowledgements, and their 2 reports of the sync.
func TestCostOfDurableBatches(t *testing.T) {
	const callers = 16
	for _, want := range []struct {
		programs       int
		syncs, packets float64
	}{
		{1, 3, 8},
		{3, 1.5, 8},
	} {
		got := measureBatches(t, want.programs, callers)
		const slack = 1.05 // for heartbeats, and the ends of the period
		if got.messages*slack < callers || got.syncs > want.syncs*slack || got.packets > want.packets*slack {
			t.Errorf("a batch costs %+.2f, want %d messages and %+v", got, callers, want)
		}
	}
}
