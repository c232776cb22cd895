package sim

import (
	"math/rand/v2"
	"time"

	"dfs/internal/fabric/sim"
	"dfs/internal/leaf/tagged"
	"dfs/shards/slow"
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

// crawls reports whether the run has the faults crawl and demote. It uses its own random stream.
func (w *world) crawls() bool { return rand.New(rand.NewPCG(w.seed, 0xc4a7)).IntN(16) == 0 }

// crawl makes the link or the disk of one machine slow for long enough to get it demoted.
func (f *faults) crawl() {
	w, m := f.w, f.randomMachine()
	if rate := int64(2 * w.ringBytes); w.rng.IntN(2) == 0 {
		w.net.SetRate(m.id, rate*w.rng.Int64N(2), rate*w.rng.Int64N(2))
	} else {
		m.costs.sync = suspectAfter / 4
	}
	f.during(about(w.rng, 6*suspectAfter), func() {
		w.net.SetRate(m.id, 0, 0)
		m.costs.sync = 0
	})
}

// demote makes a member announce the demotion of a random one, because other faults usually
// interrupt the detector before it reaches a verdict. Each demotion may double a probation, so
// there are few.
func (f *faults) demote() {
	const most, demoteMessage = 2, 16 // see package wire
	from, to, subject := f.randomMachine(), f.randomMachine(), f.randomMachine()
	if f.demoted == most || from == to || !to.up() || to.wedged || to.ringView == 0 || from.wedged ||
		from.ringView != to.ringView || !f.w.net.Connected(from.id, to.id) {
		return
	}
	f.demoted++
	cause := pick(f.w.rng, slow.Link, slow.Disk)
	msg := tagged.Append([]byte{demoteMessage}, struct {
		View    uint64       `cbor:"1,keyasint,omitempty"`
		Verdict slow.Verdict `cbor:"2,keyasint,omitzero"`
	}{uint64(to.ringView), slow.Verdict{Node: subject.id, Cause: cause}})
	from.fab.Send(to.id, msg)
	from.fab.Flush()
}
