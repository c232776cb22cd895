package hlc

import (
	"fmt"
	"math"
	"time"
)

// Timestamp is a point in time, in nanoseconds since the Unix epoch. Zero precedes all messages.
type Timestamp int64

// Latest is greater than the timestamp of any message.
const Latest Timestamp = math.MaxInt64

// FromTime converts t to a Timestamp, clamping it to the representable years 1678 to 2262.
func FromTime(t time.Time) Timestamp {
	switch {
	case t.Before(time.Unix(0, math.MinInt64)):
		return math.MinInt64
	case t.After(time.Unix(0, math.MaxInt64)):
		return Latest
	}
	return Timestamp(t.UnixNano())
}

// Time converts t to a time.Time in UTC.
func (t Timestamp) Time() time.Time { return time.Unix(0, int64(t)).UTC() }

// String formats t as RFC 3339 in UTC, with nine fractional digits.
func (t Timestamp) String() string { return t.Time().Format("2006-01-02T15:04:05.000000000Z07:00") }

// Clock is a node's hybrid logical clock. The zero value is ready to use. It is not safe for
// concurrent use.
type Clock struct{ last Timestamp }

// Now returns a timestamp that is at least physical, and greater than any returned or observed
// before (H1, H2).
func (c *Clock) Now(physical Timestamp) Timestamp {
	c.last = max(c.last+1, physical)
	return c.last
}

// Observe advances the clock to at least t, the timestamp of a peer or of a delivered message.
func (c *Clock) Observe(t Timestamp) { c.last = max(c.last, t) }

// Last returns the greatest timestamp returned or observed so far.
func (c *Clock) Last() Timestamp { return c.last }

// SkewError reports that a peer's clock differs from the local one by more than Bound.
type SkewError struct {
	Theirs, Ours Timestamp
	Bound        time.Duration
}

func (e *SkewError) Error() string {
	return fmt.Sprintf("clock differs by %v (theirs %v, ours %v), more than the allowed %v",
		time.Duration(e.Theirs-e.Ours), e.Theirs, e.Ours, e.Bound)
}

// Check returns a *SkewError if theirs, a timestamp just received from a peer, differs from
// physical by more than bound in either direction (H3).
func Check(theirs, physical Timestamp, bound time.Duration) error {
	if d := time.Duration(theirs - physical); d > bound || d < -bound {
		return &SkewError{Theirs: theirs, Ours: physical, Bound: bound}
	}
	return nil
}
