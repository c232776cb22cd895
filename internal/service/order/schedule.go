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
	// checkpointGap is the least time between the beginnings of two checkpoints.
	checkpointGap = 3 * time.Second
	// cheapDigest is how long a digest may take and still be part of every check. Even that of an empty
	// server costs a fork.
	cheapDigest = 200 * time.Millisecond
	// replayPerMicrosecond converts the time of a digest into bytes of log that take as long to
	// replay.
	replayPerMicrosecond = 32
	// sliceTime is how long the step of a Tick should take while the server computes.
	sliceTime = 10 * time.Millisecond
)

// usage describes the current epoch. It affects what a copy proposes, but not the steps.
type usage struct {
	snapshot  int64 // size of the server's saved state at the last snapshot
	replay    int64 // bytes of log since the last attempt at one
	dirty     bool  // clients have done something
	requested bool  // a member needs a checkpoint
	restart   bool  // an operator wants a new epoch

	attempted hlc.Timestamp // of the last Check with a checkpoint
	attempts  int           // since the last one that was stored

	active hlc.Timestamp // of the last input or output
	heard  hlc.Timestamp // of the saver's last sign of life

	checked, digested     hlc.Timestamp // of the last Check or Report, and the last Check with a digest
	unchecked, undigested bool          // there was input since
	suspect               bool          // the output of the copies has differed since the last digest
}

func (u *usage) check(now hlc.Timestamp, digest bool, cost time.Duration) {
	u.checked = now
	u.unchecked = false
	if digest {
		u.digested = now
		u.undigested = false
		u.suspect = false
		u.replay += min(cost, time.Hour).Microseconds() * replayPerMicrosecond
	}
}

func (u *usage) attempt(now hlc.Timestamp) {
	u.attempted = now
	u.replay = 0
	u.requested = false
	u.attempts++
}

// Local is what only one copy knows: its settings and its measurements.
type Local struct {
	LogLimit      int64         // bytes of log that a returning copy should have to replay at most
	CheckInterval time.Duration // least time between checks

	// Timer is when the server's next timer is due, in Unix nanoseconds. It is math.MaxInt64 if there
	// is none, and 0 while the server computes.
	Timer    int64
	CallCost float64 // how many nanoseconds the last steps took for each call that they allowed

	Digesting  bool          // a digest is in progress
	DigestCost time.Duration // how long the last digest took
	Work       time.Duration // how long the steps since then took

	Saving bool // a checkpoint is in progress
	// Reluctance is by how many eighths of the limit this copy leaves a checkpoint to the others.
	Reluctance int64
}

// Next returns the message that this copy should propose if no entry arrives, and how long after
// the last entry. The copy must be ready. The caller chooses the Seed of a Resume.
func (c *Core) Next(l *Local) (Message, time.Duration) {
	switch {
	case c.Paused() && c.header.Epoch == 0:
		return Message{Kind: Resume, Ref: c.header.phase.Version}, 0
	case c.Paused():
		return Message{Kind: Abort, Ref: c.header.phase.Version}, c.until(c.usage.heard, saverTimeout)
	case c.usage.restart && c.cfg.Saves:
		return c.NewMark(), 0
	}
	m, delay := c.nextCheck(l)
	if d := c.nextCheckpoint(l); d != Never && d <= delay {
		m = Message{Kind: Check, Ref: c.round.version, Checkpoint: true}
		delay = d
	}
	if d := c.nextTick(l); d < delay {
		m = Message{Kind: Tick}
		delay = d
		if l.Timer == 0 {
			m.Calls = int(min(float64(sliceTime)/max(l.CallCost, 1), MaxCalls))
		}
	}
	return m, delay
}

// until returns the time from the last entry until d after t.
func (c *Core) until(t hlc.Timestamp, d time.Duration) time.Duration {
	return max(0, d-time.Duration(c.at.Time-t))
}

// NewMark returns a Mark, which closes all connections.
func (c *Core) NewMark() Message { return Message{Kind: Mark, Ref: c.header.phase.Version} }

// nextCheckpoint keeps the cost of checkpoints in proportion to that of the log. The log must grow
// further after each attempt that has not ended, so that a slow one is not overtaken again and again.
func (c *Core) nextCheckpoint(l *Local) time.Duration {
	u := &c.usage
	limit := min(max(l.LogLimit, 4*min(u.snapshot, 1<<50)), 1<<50) << min(max(u.attempts-1, 0), 4)
	if l.Timer == 0 { // the request may turn out to kill the server, and could then no longer be skipped
		limit *= 2
	}
	if !c.cfg.Saves || l.Saving || l.Digesting || !u.requested && u.replay < limit+limit/8*l.Reluctance {
		return Never
	}
	return max(c.until(u.attempted, checkpointGap), c.reportsDue(l))
}

// reportsDue returns how long the copies whose digests are slower may still take to report.
func (c *Core) reportsDue(l *Local) time.Duration {
	if r := &c.round; r.digest && len(r.waiting) > 0 {
		return c.until(c.usage.checked, min(l.CheckInterval, time.Second)+l.DigestCost)
	}
	return 0
}

// nextCheck asks for a digest if that adds a twentieth to the work since the last one, or takes a
// thousandth of the time. A difference in output justifies a hundredth (OR6).
func (c *Core) nextCheck(l *Local) (Message, time.Duration) {
	u := &c.usage
	if l.Digesting {
		return Message{}, Never
	}
	delay := max(c.until(u.checked, l.CheckInterval), c.reportsDue(l))
	digestDelay := Never
	switch cost := l.DigestCost - cheapDigest; {
	case !c.cfg.Saves || !u.undigested:
	case l.Work >= 20*cost:
		digestDelay = 0
	case u.suspect:
		digestDelay = c.until(u.digested, 100*cost)
	default:
		digestDelay = c.until(u.digested, 1000*cost)
	}
	// A saver whose round is undecided ends it, even if there has been no input.
	if stuck := l.Saving && c.round.digest && !c.round.decided; !u.unchecked && !stuck {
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
	if len(c.header.open) == 0 {
		gap = min(idle/4, time.Minute)
	}
	gap = max(gap, 10*time.Millisecond, min(time.Duration(l.Timer-int64(c.header.stepped)), time.Hour))
	rank := time.Duration(max(0, slices.Index(c.header.Ready, c.self)))
	if l.Timer == 0 {
		// The copies take turns, so that a fast one has to wait for a slow one, or else for its delay.
		gap = 0
		rank = time.Duration((uint64(rank) + c.at.Version) % uint64(max(1, len(c.header.Ready))))
	}
	return c.until(c.header.stepped, gap+rank*(40*time.Millisecond+min(gap/4, time.Second)))
}
