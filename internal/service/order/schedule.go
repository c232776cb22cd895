package order

import (
	"math"
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
)

// Never is the delay that Next returns if nothing will become due by itself.
const Never = time.Duration(math.MaxInt64)

const (
	// Heartbeat is how often the saver should send a Tick.
	Heartbeat = 500 * time.Millisecond
	// saverTimeout is the silence after which the other copies abort a pause.
	saverTimeout = 5 * time.Second
	// abortDelay is the time from an aborted pause to the next one. It doubles with each abort.
	abortDelay = 5 * time.Second
	// idleTime is how long a service must be without clients to count as idle.
	idleTime = 2 * time.Second
	// replayPerMicrosecond converts the time of a digest into bytes of log that take as long to
	// replay.
	replayPerMicrosecond = 32
)

// usage describes the current epoch. It affects what a copy proposes, but not the steps.
type usage struct {
	snapshot  int64 // size of the snapshot from which the epoch began
	replay    int64 // bytes of log since then
	dirty     bool  // clients have done something
	requested bool  // a member needs a new epoch
	aborts    int

	active hlc.Timestamp // of the last input or output
	heard  hlc.Timestamp // of the saver's last sign of life

	checked, digested     hlc.Timestamp // of the last Check, and the last one with a digest
	unchecked, undigested bool          // there was input since
	suspect               bool          // the output of the copies has differed since the last digest
}

func (u *usage) check(now hlc.Timestamp, digest bool, cost time.Duration) {
	u.checked, u.unchecked = now, false
	if digest {
		u.digested, u.undigested, u.suspect = now, false, false
		u.replay += min(cost, time.Hour).Microseconds() * replayPerMicrosecond
	}
}

// Local is what only one copy knows: its settings and its measurements.
type Local struct {
	LogLimit      int64         // bytes of log that a returning copy should have to replay at most
	CheckInterval time.Duration // least time between checks

	Timer      int64         // when the server's next timer is due, in Unix nanoseconds; or math.MaxInt64
	DigestCost time.Duration // how long the last digest took
	Work       time.Duration // how long the steps since then took
}

// Next returns the message that this copy should propose if no entry arrives, and how long after
// the last entry. The copy must be ready. The caller chooses the Seed of a Resume.
func (c *Core) Next(l *Local) (Message, time.Duration) {
	switch {
	case c.paused && c.header.Epoch == 0:
		return Message{Kind: Resume, Ref: c.phase.Version}, 0
	case c.paused:
		return Message{Kind: Abort, Ref: c.phase.Version}, c.until(c.usage.heard, saverTimeout)
	}
	m, delay := c.nextMark(l)
	if check, d := c.nextCheck(l); d < delay {
		m, delay = check, d
	}
	if d := c.nextTick(l); d < delay {
		m, delay = Message{Kind: Tick}, d
	}
	return m, delay
}

// until returns the time from the last entry until d after t.
func (c *Core) until(t hlc.Timestamp, d time.Duration) time.Duration {
	return max(0, d-time.Duration(c.at.Time-t))
}

// NewMark returns a Mark that closes any connections.
func (c *Core) NewMark() Message { return Message{Kind: Mark, Ref: c.phase.Version} }

// nextMark keeps the cost of snapshots in proportion to that of the log. An idle service begins its
// epoch early, because then no client notices.
func (c *Core) nextMark(l *Local) (Message, time.Duration) {
	u, m := &c.usage, c.NewMark()
	var delay time.Duration
	if u.aborts > 0 {
		delay = c.until(c.phase.Time, abortDelay<<min(u.aborts-1, 10))
	}
	switch {
	case !c.cfg.Saves:
	case u.requested || u.replay >= max(l.LogLimit, 4*u.snapshot):
		return m, delay
	case len(c.open) == 0 && u.replay >= max(l.LogLimit/16, 2*u.snapshot):
		m.Idle = true
		return m, max(delay, c.until(u.active, idleTime))
	}
	return Message{}, Never
}

// nextCheck asks for a digest, which stops the server, if that adds a twentieth to the work since
// the last one or takes a thousandth of the time. A difference in output justifies a hundredth
// (OR6).
func (c *Core) nextCheck(l *Local) (Message, time.Duration) {
	u := &c.usage
	delay, digestDelay := c.until(u.checked, l.CheckInterval), Never
	switch {
	case !c.cfg.Digests || !u.undigested:
	case l.Work >= 20*l.DigestCost:
		digestDelay = 0
	case u.suspect:
		digestDelay = c.until(u.digested, 100*l.DigestCost)
	default:
		digestDelay = c.until(u.digested, 1000*l.DigestCost)
	}
	if !u.unchecked {
		delay = max(delay, digestDelay)
	}
	return Message{Kind: Check, Ref: c.round.version, Digest: digestDelay <= delay, Cost: l.DigestCost}, delay
}

// nextTick fires the server's timers, the later the longer it has been idle (OR6). The first ready
// member sends the ticks, and the others wait a little longer each.
func (c *Core) nextTick(l *Local) time.Duration {
	if l.Timer == math.MaxInt64 {
		return Never
	}
	idle := time.Duration(c.at.Time - c.usage.active)
	gap := min(idle/32, time.Second)
	if len(c.open) == 0 {
		gap = min(idle/4, time.Minute)
	}
	gap = max(gap, 10*time.Millisecond, min(time.Duration(l.Timer-int64(c.stepped)), time.Hour))
	rank := time.Duration(max(0, slices.Index(c.header.Ready, c.self)))
	return c.until(c.stepped, gap+rank*(40*time.Millisecond+min(gap/4, time.Second)))
}
