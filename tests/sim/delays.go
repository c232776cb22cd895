package sim

import (
	"math/rand/v2"
	"time"

	"dfs/internal/fabric/sim"
)

// delays holds the timing parameters of a run.
type delays struct {
	link         time.Duration // maximum network latency, apart from outliers
	wakeup       time.Duration // mean time from an event until the process runs
	betweenSteps time.Duration // time between consecutive steps
	disk         time.Duration // half of the mean sync latency
	thinking     time.Duration // mean client think time
	skew         time.Duration // maximum clock offset
	background   time.Duration // extra latency of background work, such as log reads
	steady       bool          // wakeups and syncs take exactly their mean time
}

// slew is the maximum rate error of a clock that is being corrected gradually. It is chrony's
// default limit.
const slew = 1. / 12

// draw picks random timing parameters.
func (d *delays) draw(rng *rand.Rand) {
	d.link = pick(rng, 5*time.Microsecond, 50*time.Microsecond, 50*time.Microsecond, 500*time.Microsecond,
		5*time.Millisecond)
	d.wakeup = pick(rng, time.Microsecond, 20*time.Microsecond, 500*time.Microsecond)
	d.betweenSteps = time.Microsecond
	d.disk = pick(rng, 10*time.Microsecond, 500*time.Microsecond, 5*time.Millisecond, 60*time.Millisecond)
	d.thinking = pick(rng, 2*time.Millisecond, 10*time.Millisecond, 40*time.Millisecond, 40*time.Millisecond)
	d.skew = pick(rng, 0, 5*time.Millisecond, clockBound)
}

// network picks random network parameters.
func (d *delays) network(rng *rand.Rand) sim.Config {
	seed := rng.Uint64()
	return sim.Config{
		Seed: seed, Early: []float64{0, 0, 0.05, 0.5}[seed%4],
		MinDelay: int64(d.link / time.Duration(pick(rng, 1, 2, 20))), MaxDelay: int64(d.link),
		MinRetry: int64(time.Millisecond), MaxRetry: int64(pick(rng, 2*time.Millisecond, 200*time.Millisecond)),
		Tear: pick(rng, 0, 0, 0.05, 0.5),
	}
}

// stabilize switches to the short, constant delays of a healed cluster.
func (d *delays) stabilize() {
	d.wakeup, d.disk, d.steady = 10*time.Microsecond, 200*time.Microsecond, true
}

// about returns a random duration around mean, with occasional large outliers.
func about(rng *rand.Rand, mean time.Duration) time.Duration {
	if mean == 0 {
		return 0
	}
	d := time.Duration(rng.Int64N(int64(2*mean))) + 1
	if rng.IntN(200) == 0 {
		d *= 20
	}
	return d
}

func (d *delays) schedule(rng *rand.Rand) time.Duration { return d.about(rng, d.wakeup) }

func (d *delays) sync(rng *rand.Rand) time.Duration { return d.about(rng, d.disk) }

func (d *delays) about(rng *rand.Rand, mean time.Duration) time.Duration {
	if d.steady {
		return mean
	}
	return about(rng, mean)
}

func (d *delays) think(rng *rand.Rand) time.Duration { return about(rng, d.thinking) }

// offset returns a random clock offset.
func (d *delays) offset(rng *rand.Rand) time.Duration {
	if d.skew == 0 {
		return 0
	}
	return time.Duration(rng.Int64N(int64(2*d.skew))) - d.skew
}

// costs makes one machine slower than the delays of the run. The zero value adds nothing.
type costs struct {
	sync      time.Duration // added to each sync
	record    time.Duration // CPU time to log and apply one record
	busyUntil time.Duration // the machine's clock runs ahead to this time during a step
}

// spend charges the machine for logging and applying records.
func (m *machine) spend(records int) {
	if c := &m.costs; c.record > 0 {
		c.busyUntil = max(c.busyUntil, m.w.now()) + time.Duration(records)*c.record
		m.pausedUntil = max(m.pausedUntil, c.busyUntil)
	}
}
