package multicast

import "dfs/internal/leaf/hlc"

// relaySelector chooses between direct and relayed sending by measuring both. Relaying wins when
// the sender's link is the bottleneck. When the CPU is, as on a single machine or with fast
// adapters, it only adds a hop and more work, and a slow relay delays every receiver. One metric
// captures all of this: the time per byte until a message is stable, excluding idle time.
//
// Large messages are grouped into runs that use the same mode. Each round starts with a trial, one
// direct run and one relayed run, and its remaining runs use the better mode so far. The initial
// bias is towards relaying: a wrong choice costs little, whereas direct sending on a slow link
// multiplies the time by the number of receivers.
type relaySelector struct {
	sent       uint64        // number of large messages sent
	ratio      float64       // moving average of relayed time / direct time
	inFlight   []sample      // large messages that are not yet stable
	lastStable hlc.Timestamp // when the last large message became stable
	elapsed    [2]float64    // nanoseconds in the current trial: direct, relayed
	bytes      [2]float64    // bytes in the current trial: direct, relayed
}

// sample tracks a large message until it is stable.
type sample struct {
	at    hlc.Timestamp // publication time
	index uint64        // slot index
	size  int
	run   uint64 // index of the run within its round
	inRun uint64 // index of the message within its run
}

const (
	messagesPerRun = 4
	runsPerRound   = 32
	// Relaying costs the peers CPU time, so it must be clearly faster. A slow link with two
	// receivers gives a ratio of 0.5.
	relayBelowRatio = 0.9
)

// choose reports whether to relay the large message being published in slot index, and starts
// timing it.
func (p *relaySelector) choose(now hlc.Timestamp, index uint64, size int) (relay bool) {
	run := p.sent / messagesPerRun % runsPerRound
	inRun := p.sent % messagesPerRun
	p.sent++
	p.inFlight = append(p.inFlight, sample{at: now, index: index, size: size, run: run, inRun: inRun})
	return run == 1 || run > 1 && p.ratio < relayBelowRatio
}

// onStable records that all members have received the slots below stable.
func (p *relaySelector) onStable(stable uint64, now hlc.Timestamp) {
	n := 0
	for ; n < len(p.inFlight) && p.inFlight[n].index < stable; n++ {
		f := &p.inFlight[n]
		took := max(0, now-max(f.at, p.lastStable))
		p.lastStable = max(p.lastStable, now)
		// Measure only trial runs. Skip the first message of each, which queues behind a message of
		// the previous mode.
		if f.run > 1 || f.inRun == 0 {
			continue
		}
		p.elapsed[f.run] += float64(took)
		p.bytes[f.run] += float64(f.size)
		if f.run == 1 && f.inRun == messagesPerRun-1 {
			p.finishTrial()
		}
	}
	if n > 0 {
		p.inFlight = append(p.inFlight[:0], p.inFlight[n:]...)
	}
}

// finishTrial folds the trial's result into the moving average.
func (p *relaySelector) finishTrial() {
	const maxRatio = 2 // limits the influence of an outlier
	p.ratio = (p.ratio + min(maxRatio, p.elapsed[1]*p.bytes[0]/max(1, p.elapsed[0]*p.bytes[1]))) / 2
	p.elapsed = [2]float64{}
	p.bytes = [2]float64{}
}
