package main

import (
	"context"
	"errors"
	"log"
	"maps"
	"slices"
	"sync"
	"time"

	"dfs/replicated"
	"dfs/replicated/replicatedtest"
)

const (
	nodes = 3
	flaky = nodes - 1 // the index of the node that stops and returns; no gateway uses it
)

// A building is a cluster that runs the smart memory. Its operator sits at the first node.
type building struct {
	cluster *replicatedtest.Cluster
	stores  [nodes]*replicated.Object[Store] // the same object, at each node
	log     *log.Logger
	alerted chan struct{} // has an element for each alert that was printed
}

func newBuilding(ctx context.Context, cluster *replicatedtest.Cluster, log *log.Logger) (_ *building, err error) {
	b := &building{cluster: cluster, log: log, alerted: make(chan struct{}, rounds*len(rooms)*sensorsPerRoom)}
	b.stores[0], err = host(ctx, cluster.Node(0), operator{onView: b.printView, onAlert: b.printAlert})
	for i := 1; i < nodes && err == nil; i++ {
		b.stores[i], err = host(ctx, cluster.Node(i), operator{})
	}
	return b, err
}

func (b *building) printView(v replicated.View) {
	shards := make([][]int, len(v.Shards))
	for i, hosts := range v.Shards {
		for _, h := range hosts {
			shards[i] = append(shards[i], h.Node())
		}
		slices.Sort(shards[i])
	}
	b.log.Printf("view   the shards are on the nodes %v", shards)
}

func (b *building) printAlert(r Reading) {
	b.log.Printf("ALERT  %s reads %.1f °C in round %d", r.Sensor, float64(r.Value)/1000, r.Round)
	b.alerted <- struct{}{}
}

// An ack is a reading with the store's answer.
type ack struct {
	Reading
	verdict Verdict
	at      time.Time
}

// stream runs the gateways, with a pause after each round, while one node stops and returns. It
// returns the acknowledgements by round, once all alerts are printed.
func (b *building) stream(ctx context.Context, pause time.Duration) ([][]ack, error) {
	var all [][]ack
	for round := range rounds {
		acks := make([][]ack, len(rooms))
		errs := make([]error, len(rooms))
		var gateways sync.WaitGroup
		for room := range rooms {
			gateways.Go(func() { acks[room], errs[room] = send(ctx, b.stores[room%flaky], poll(room, round)) })
		}
		err := b.disturb(ctx, round)
		gateways.Wait()
		if err := errors.Join(append(errs, err)...); err != nil {
			return nil, err
		}
		all = append(all, slices.Concat(acks...))
		time.Sleep(pause)
	}
	for _, a := range slices.Concat(all...) {
		if a.verdict == Alarming {
			select {
			case <-b.alerted:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
	}
	return all, nil
}

// send delivers readings one after the other, each to the shard of its sensor.
func send(ctx context.Context, store *replicated.Object[Store], readings []Reading) (acks []ack, err error) {
	for _, r := range readings {
		sent, err := observe.Send(ctx, store.ShardFor(r.Sensor), r)
		if err != nil {
			return nil, err
		}
		stamp, err := sent.Delivered(ctx)
		if err != nil {
			return nil, err
		}
		verdict, err := sent.Reply(ctx)
		if err != nil {
			return nil, err
		}
		acks = append(acks, ack{r, verdict, stamp.Time})
	}
	return acks, nil
}

// disturb stops the flaky node after a third of the rounds, and starts it after two thirds.
func (b *building) disturb(ctx context.Context, round int) (err error) {
	switch round {
	case rounds / 3:
		b.log.Printf("node %d stops", flaky+1)
		return b.cluster.Stop(flaky)
	case 2 * rounds / 3:
		b.log.Printf("node %d returns", flaky+1)
		if err = b.cluster.Restart(ctx, flaky); err == nil {
			b.stores[flaky], err = host(ctx, b.cluster.Node(flaky), operator{})
		}
	}
	return err
}

// sensorsAt returns all sensors as they were at a time. The cut is consistent: if it has a reading,
// it has every reading that the same gateway has sent before, to whichever shard.
func sensorsAt(ctx context.Context, store *replicated.Object[Store], t time.Time) (map[string]Sensor, error) {
	shards, err := list.Cut(ctx, store, t, struct{}{})
	all := map[string]Sensor{}
	for _, sensors := range shards {
		maps.Copy(all, sensors)
	}
	return all, err
}
