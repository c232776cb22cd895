package faults

import (
	"fmt"
	"testing"
	"time"
)

// lagSize is the amount of data that a returning node has missed, in MiB.
const lagSize = 1 << 10

// BenchmarkJoin measures how long a membership change stalls a writer on another node: the slowest
// create+write+close from the start of the change until well after it. The baseline is the slowest
// one before the change. Run it with -benchtime 5x.
func BenchmarkJoin(b *testing.B) {
	b.Run("restart", func(b *testing.B) {
		c := start(b, devOptions)
		measureJoin(b, c, func() { c.kill(3) }, func() { c.restart(3) })
	})
	b.Run("stop", func(b *testing.B) {
		c := start(b, devOptions)
		measureJoin(b, c, func() { c.restart(3) }, func() {
			if _, err := c.Stop(c.selected([]int{3})); err != nil {
				b.Fatal(err)
			}
		})
	})
	b.Run("return1GiB", func(b *testing.B) {
		c := start(b, devOptions)
		measureJoin(b, c, func() {
			c.kill(3)
			c.shell(fmt.Sprintf("dd if=/dev/zero of=$0 bs=1M count=%d conv=fsync", lagSize), c.path(2, "lag"))
		}, func() { c.restart(3) })
	})
	b.Run("fourth", func(b *testing.B) {
		c := newSecure(b, noSettings)
		measureJoin(b, c.cluster, func() { c.shrinkTo(3) }, func() { c.grow() })
	})
	b.Run("leave", func(b *testing.B) {
		c := newSecure(b, noSettings)
		measureJoin(b, c.cluster, func() { c.grow() }, func() { c.shrinkTo(3) })
	})
}

// measureJoin reports how long change stalls a writer on node 1.
func measureJoin(b *testing.B, c *cluster, prepare, change func()) {
	const settled = 50 // writer iterations
	var stalls, baseline samples
	// A freshly started node does not know which read leases its previous incarnation granted, so
	// an early view change would have to wait them out.
	started := monotonic()
	waitFor(b, "old read leases to expire", func() bool { return monotonic()-started > int64(time.Second) })
	for i := range b.N {
		b.StopTimer()
		prepare()
		dir := fmt.Sprint("turn", i)
		c.shell("mkdir $0", c.path(1, dir))
		loop := c.startCreator(1, dir)
		waitFor(b, "the writer", func() bool { return len(loop.since(0)) > 4*settled })
		baseline = append(baseline, longest(loop.since(0)))
		b.StartTimer()
		began := monotonic()
		change()
		after := monotonic()
		waitFor(b, "the writer to resume", func() bool { return len(loop.since(after)) > settled })
		stalls = append(stalls, longest(loop.since(began)))
		loop.finish()
	}
	b.Logf("longest write: %v; before: %v", stalls, baseline)
	b.ReportMetric(ms(stalls.percentile(50)), "p50-ms")
	b.ReportMetric(ms(stalls.percentile(100)), "max-ms")
	b.ReportMetric(ms(baseline.percentile(50)), "usual-p50-ms")
}

func ms(d time.Duration) float64 { return float64(d) / 1e6 }
