// Smartmemory streams sensor readings into a sharded store that keeps the interesting ones, raises
// alerts and answers queries about the past. See README.md.
package main

import (
	"context"
	"errors"
	"log"
	"maps"
	"os"
	"os/signal"
	"slices"
	"time"

	"dfs/replicated/replicatedtest"
)

func main() {
	if err := run(log.New(os.Stdout, "", 0)); err != nil {
		log.Fatal(err)
	}
}

func run(out *log.Logger) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	dir, err := os.MkdirTemp("", "smartmemory-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	cluster, err := replicatedtest.New(ctx, dir, nodes)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()

	out.Printf("%d sensors stream into a smart memory on %d nodes.\n\n", len(rooms)*sensorsPerRoom, nodes)
	b, err := newBuilding(ctx, cluster, out)
	if err != nil {
		return err
	}
	acks, err := b.stream(ctx, 10*time.Millisecond)
	if err != nil {
		return err
	}
	return b.chart(ctx, acks)
}

// chart draws the past of every sensor, from queries at the node that was away.
func (b *building) chart(ctx context.Context, acks [][]ack) (err error) {
	const roundsPerColumn = 3
	bars := []rune("▁▂▃▄▅▆▇█") // from 10 °C, in steps of 4 °C
	lines := map[string]string{}
	var sensors map[string]Sensor
	for round := roundsPerColumn - 1; round < len(acks); round += roundsPerColumn {
		last := slices.MaxFunc(acks[round], func(a, b ack) int { return a.at.Compare(b.at) })
		if sensors, err = sensorsAt(ctx, b.stores[flaky], last.at); err != nil {
			return err
		}
		for name, s := range sensors {
			lines[name] += string(bars[min(max((s.Latest.Value-10_000)/4_000, 0), len(bars)-1)])
		}
	}
	b.log.Printf("\nThe past, as node %d recalls it. Each column is one query: a consistent cut of all shards.\n\n", flaky+1)
	for _, name := range slices.Sorted(maps.Keys(sensors)) {
		s := sensors[name]
		b.log.Printf("%-10s %s  kept %2d of %d", name, lines[name], len(s.Kept), s.Model.Readings)
	}
	return nil
}
