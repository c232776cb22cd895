package clock

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

const (
	// MaxStep is the largest step of the system clock that a Clock follows. Steps within a minute add up.
	MaxStep = 5 * time.Second
	// MaxDowntime is the longest time across a reboot that a Clock believes.
	MaxDowntime = 30 * 24 * time.Hour

	stepWindow = time.Minute
	expiryRate = 4
	maxPeriods = 32 // beyond this, the oldest two are joined
)

// Config holds the sources of a Clock. Both functions must be safe for concurrent use.
type Config struct {
	System    func() time.Time     // the system clock
	SinceBoot func() time.Duration // includes suspends, and never steps
	Boot      string               // names the origin of SinceBoot; empty if unknown
}

// A Period is the closed interval between two times.
type Period struct {
	From  hlc.Timestamp `json:"from" cbor:"1,keyasint,omitempty"`
	Until hlc.Timestamp `json:"until" cbor:"2,keyasint,omitempty"`
}

// State is what a Clock needs to continue in a later process. The zero value starts a new clock.
type State struct {
	Boot   string        `cbor:"1,keyasint,omitempty"`
	Origin hlc.Timestamp `cbor:"2,keyasint,omitempty"` // the time at which SinceBoot was 0
	Agreed hlc.Timestamp `cbor:"3,keyasint,omitempty"` // the last time at which the system clock was followed
	Last   hlc.Timestamp `cbor:"4,keyasint,omitempty"` // the time of the last Poll; a reboot does not lower it
	Expiry hlc.Timestamp `cbor:"5,keyasint,omitempty"` // the result of Expiry at that Poll
	Polled time.Duration `cbor:"6,keyasint,omitempty"` // SinceBoot at that Poll
	// Leaps are the periods that Time has skipped, oldest first: at each reboot, and when it followed a
	// jump. The first is the start of the clock. If the time turns out to be ahead, one of them was too long.
	Leaps []Period `cbor:"7,keyasint,omitempty"`
	// Implausible means that the system clock was before Last at the latest reboot, or too long after it.
	Implausible bool     `cbor:"8,keyasint,omitempty"`
	Slow        Period   `cbor:"9,keyasint,omitzero"` // real time reaches the timestamps at Slow.Until
	Doubtful    []Period `cbor:"10,keyasint,omitempty"`
}

// A Clock is safe for concurrent use.
type Clock struct {
	cfg      Config
	state    atomic.Pointer[State] // immutable
	changes  atomic.Uint64
	accepted atomic.Bool // the operator has vouched for the time

	mu     sync.Mutex    // serializes updates
	window time.Duration // when Origin last followed the small steps
}

// New returns a clock that continues from s. The caller must call Poll about once a second.
func New(cfg Config, s State) *Clock {
	c := &Clock{cfg: cfg}
	system, boot := c.sample()
	switch {
	case s.Last == 0:
		s = State{Origin: system - hlc.Timestamp(boot), Agreed: system, Expiry: system, Polled: boot}
		s.leap(system, system)
	case s.Boot != cfg.Boot || cfg.Boot == "" || boot < s.Polled:
		s.reboot(system, boot)
	}
	s.Boot = cfg.Boot
	c.window = boot
	c.state.Store(&s)
	c.Poll()
	return c
}

func (s *State) reboot(system hlc.Timestamp, boot time.Duration) {
	s.Origin, s.Polled, s.Implausible = system-hlc.Timestamp(boot), boot, !s.plausible(system)
	s.leap(s.Last, system)
	if system > s.Last && s.Implausible {
		s.Origin = s.Last - hlc.Timestamp(boot)
	}
	if system < s.Last-hlc.Timestamp(MaxStep) || system > s.Slow.Until {
		s.endSlow(s.Last)
	}
}

// leap adds a period to Leaps, unless it goes back.
func (s *State) leap(from, until hlc.Timestamp) {
	if from > until {
		return
	}
	s.Leaps = append(slices.Clone(s.Leaps), Period{from, until})
	if len(s.Leaps) > maxPeriods {
		a := s.Leaps[0]
		b := s.Leaps[1]
		s.Leaps = s.Leaps[1:]
		s.Leaps[0] = Period{a.From, a.Until + b.Until - b.From}
	}
}

// aheadSince returns since when the time may have been ahead by lead. Any leap that is long enough may
// be the cause, since a clock can stay wrong across later reboots. So may the latest ones together.
func (s *State) aheadSince(lead hlc.Timestamp) hlc.Timestamp {
	since := hlc.Latest
	later := hlc.Timestamp(0)
	for _, p := range slices.Backward(s.Leaps) {
		length := p.Until - p.From
		if length >= lead || later < lead {
			since = min(since, p.From)
		}
		later += length
	}
	return since
}

func (s *State) plausible(system hlc.Timestamp) bool {
	return system >= s.Last-hlc.Timestamp(MaxStep) && system <= s.Last+hlc.Timestamp(MaxDowntime)
}

// sample reads both sources. It tries again if the process was stopped in between, which would look
// like a jump.
func (c *Clock) sample() (system hlc.Timestamp, boot time.Duration) {
	for {
		boot = c.cfg.SinceBoot()
		system = hlc.FromTime(c.cfg.System())
		if c.cfg.SinceBoot()-boot < MaxStep/100 {
			return system, boot
		}
	}
}

// real returns the best estimate of real time.
func (s *State) real(system hlc.Timestamp, boot time.Duration) hlc.Timestamp {
	if own := s.Origin + hlc.Timestamp(boot); !near(system, own, MaxStep) {
		return own
	}
	return system
}

func near(a, b hlc.Timestamp, bound time.Duration) bool { return hlc.Check(a, b, bound) == nil }

// stamp returns the timestamp for a real time.
func (s *State) stamp(now hlc.Timestamp) hlc.Timestamp { return now + max(0, s.Slow.Until-now)/2 }

func (s *State) expiry(now hlc.Timestamp, boot time.Duration) hlc.Timestamp {
	return min(now, s.Expiry+expiryRate*hlc.Timestamp(max(0, boot-s.Polled)))
}

// Time returns the system clock, without the jumps that were not followed (CK1).
func (c *Clock) Time() time.Time {
	return c.state.Load().real(hlc.FromTime(c.cfg.System()), c.cfg.SinceBoot()).Time().Local()
}

// System returns the system clock, with all its jumps.
func (c *Clock) System() time.Time { return c.cfg.System() }

// Now returns the physical time for timestamps. It equals Time, except after Reach.
func (c *Clock) Now() hlc.Timestamp {
	s := c.state.Load()
	return s.stamp(s.real(hlc.FromTime(c.cfg.System()), c.cfg.SinceBoot()))
}

// Expiry returns the time by which history ages. After a reboot it starts where it was before, and
// catches up with Time in a third of the downtime (CK2).
func (c *Clock) Expiry() hlc.Timestamp {
	s := c.state.Load()
	system, boot := c.sample()
	return s.expiry(s.real(system, boot), boot)
}

// Changes counts the events after which others must compare their clocks with this one again.
func (c *Clock) Changes() uint64 { return c.changes.Load() }

// update lets change modify a copy of the state, and publishes that.
func (c *Clock) update(change func(s *State, system hlc.Timestamp, boot time.Duration)) State {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.state.Load()
	s := *old
	system, boot := c.sample()
	change(&s, system, boot)
	c.state.Store(&s)
	was := old.real(system, boot)
	is := s.real(system, boot)
	if was != is || !near(old.stamp(was), s.stamp(is), MaxStep/100) || !slices.Equal(old.Doubtful, s.Doubtful) {
		c.changes.Add(1)
	}
	return s
}

// Poll brings the state up to date and returns it.
func (c *Clock) Poll() State {
	return c.update(func(s *State, system hlc.Timestamp, boot time.Duration) {
		now := s.real(system, boot)
		if now != system && s.Implausible && s.plausible(system) {
			s.doubt(Period{s.Agreed, system})
			s.follow(system, boot)
			now = system
		}
		if now == system {
			s.Implausible = s.Implausible && now < s.Last
			if !s.Implausible {
				s.Agreed = now
			}
			if boot-c.window >= stepWindow {
				s.Origin = system - hlc.Timestamp(boot)
				c.window = boot
			}
		}
		if now > s.Slow.Until {
			s.endSlow(now)
		}
		s.Last, s.Expiry, s.Polled = max(s.Last, now), max(s.Expiry, s.expiry(now, boot)), boot
	})
}

// follow adopts the system clock. Slow was computed from the previous time, so it ends; Reach starts
// it again if the timestamps are still ahead.
func (s *State) follow(system hlc.Timestamp, boot time.Duration) {
	if system < s.real(system, boot) {
		s.endSlow(s.Slow.Until)
	}
	s.leap(s.Last, system)
	s.Origin = system - hlc.Timestamp(boot)
	s.Agreed = system
	s.Last = system
	s.Expiry = min(s.Expiry, system)
	s.Implausible = false
	s.Slow = Period{}
}

func (s *State) endSlow(at hlc.Timestamp) {
	if s.Slow.Until != 0 {
		s.doubt(Period{s.Slow.From, min(s.Slow.Until, at)})
		s.Slow = Period{}
	}
}

// doubt adds periods to Doubtful, which it keeps sorted and disjoint.
func (s *State) doubt(periods ...Period) {
	all := slices.Concat(s.Doubtful, periods)
	slices.SortFunc(all, func(a, b Period) int { return cmp.Compare(a.From, b.From) })
	s.Doubtful = nil
	for _, p := range all {
		if n := len(s.Doubtful); n > 0 && p.From <= s.Doubtful[n-1].Until {
			s.Doubtful[n-1].Until = max(s.Doubtful[n-1].Until, p.Until)
		} else if p.From <= p.Until {
			s.Doubtful = append(s.Doubtful, p)
		}
	}
	for ; len(s.Doubtful) > maxPeriods; s.Doubtful = s.Doubtful[1:] {
		s.Doubtful[1].From = s.Doubtful[0].From
	}
}

// Accept follows the system clock on the operator's word, and lets history age by it. It returns
// the size of the step.
func (c *Clock) Accept() (step time.Duration) {
	c.update(func(s *State, system hlc.Timestamp, boot time.Duration) {
		step = time.Duration(system - s.real(system, boot))
		if step != 0 {
			s.doubt(Period{s.Agreed, system})
			s.follow(system, boot)
		}
		s.Expiry = system
	})
	c.accepted.Store(true)
	return step
}

// Reach reports a timestamp that a quorum has used. If that is more than MaxStep ahead, Now
// continues from it at half speed. Timestamps that stood still would not tell changes apart by time,
// and groups that stood at different times would refuse each other's.
func (c *Clock) Reach(t hlc.Timestamp) {
	c.update(func(s *State, system hlc.Timestamp, boot time.Duration) {
		if now := s.real(system, boot); t-s.stamp(now) > hlc.Timestamp(MaxStep) {
			s.slowDown(Period{min(s.aheadSince(t-now-hlc.Timestamp(MaxStep)), now), t + (t - now)})
		}
	})
}

func (s *State) slowDown(p Period) {
	if s.Slow.Until != 0 {
		p = Period{min(p.From, s.Slow.From), max(p.Until, s.Slow.Until)}
	}
	s.Slow = p
}

// A Report is what a node tells a peer or a client about its clock, apart from its Time.
type Report struct {
	Trusted  bool          `json:"trusted,omitempty"` // the node serves, or the operator has accepted its time
	Jump     time.Duration `json:"jump,omitempty"`    // see Status
	Expiry   hlc.Timestamp `json:"expiry,omitempty"`
	Slow     Period        `json:"slow,omitzero"`
	Doubtful []Period      `json:"doubtful,omitempty"`
}

// Report describes the clock. serving means that the node is part of a quorum.
func (c *Clock) Report(serving bool) Report {
	s := c.state.Load()
	return Report{
		Trusted: serving || c.accepted.Load(), Jump: c.Status().Jump, Expiry: c.Expiry(), Slow: s.Slow,
		Doubtful: s.Doubtful,
	}
}

// Compare learns from a node whose Time is theirs, give or take bound. It follows the system clock
// if that agrees with a trusted node (CK1). It ignores a node whose time differs from the result.
func (c *Clock) Compare(theirs hlc.Timestamp, r Report, bound time.Duration) {
	c.update(func(s *State, system hlc.Timestamp, boot time.Duration) {
		if r.Trusted && near(theirs, system, bound) {
			if s.real(system, boot) != system || s.Implausible {
				s.follow(system, boot)
			}
			s.Expiry = max(s.Expiry, min(r.Expiry, system))
		}
		if now := s.real(system, boot); near(theirs, now, bound) {
			s.doubt(r.Doubtful...)
			if r.Slow.Until > now {
				s.slowDown(r.Slow)
			}
		}
	})
}

// Status describes a Clock to the operator.
type Status struct {
	Problem  string        `json:"problem,omitempty"`  // what is wrong and what to do
	Jump     time.Duration `json:"jump"`               // the system clock minus Time, in nanoseconds
	Lead     time.Duration `json:"lead"`               // Now minus Time
	Deferred time.Duration `json:"deferred"`           // Time minus Expiry
	Doubtful []Period      `json:"doubtful,omitempty"` // past periods that Check refuses
}

// Status returns the current status.
func (c *Clock) Status() Status {
	s := c.state.Load()
	system, boot := c.sample()
	now := s.real(system, boot)
	st := Status{
		Jump: time.Duration(system - now), Lead: time.Duration(s.stamp(now) - now),
		Deferred: time.Duration(now - s.expiry(now, boot)), Doubtful: s.Doubtful,
	}
	const jumped = "the system clock has jumped %s by %s, and dfs has kept its own time: " +
		"correct the clock or, if it is right, run dfs clock accept on a node"
	switch {
	case st.Jump > 0:
		st.Problem = fmt.Sprintf(jumped, "forward", spanText(st.Jump))
	case st.Jump < 0:
		st.Problem = fmt.Sprintf(jumped, "back", spanText(st.Jump))
	case st.Lead > 0:
		st.Problem = fmt.Sprintf("timestamps are %s ahead of the clock: if the clock is right, "+
			"they advance at half speed until %s", spanText(st.Lead), s.Slow.Until.Time().Format(time.RFC3339))
	}
	return st
}

func spanText(d time.Duration) string { return hlc.FormatSpan(d.Abs().Round(time.Second)) }

// Check fails with errs.Invalid if the state at timestamp t may not be the one at the time that a
// user means by t (CK3). relative means that t was counted back from Time. Now is no base for that,
// because it may be ahead.
func (c *Clock) Check(t hlc.Timestamp, relative bool) error {
	s := c.state.Load()
	system, boot := c.sample()
	now := s.real(system, boot)
	periods := slices.Clone(s.Doubtful)
	switch {
	case now != system && relative: // the machine may have been paused
		periods = append(periods, Period{0, s.Agreed})
	case now != system:
		periods = append(periods, Period{s.Agreed - max(0, now-system), hlc.Latest})
	}
	if s.Slow.Until > now {
		periods = append(periods, Period{s.Slow.From, hlc.Latest})
	} else if s.Slow.Until != 0 {
		periods = append(periods, s.Slow)
	}
	if slices.ContainsFunc(periods, func(p Period) bool { return p.From <= t && t <= p.Until }) {
		return hint.Add(errs.New(errs.Invalid, "a clock was wrong, so dfs cannot tell what existed at %v", t),
			"see dfs clock; use a snapshot or, if dfs itself has printed this time, write it as -0s=%d.%09d",
			t/1e9, t%1e9)
	}
	return nil
}
