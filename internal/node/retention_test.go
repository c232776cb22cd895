package node

import (
	"testing"
	"time"

	"dfs/internal/hlc"
	"dfs/internal/retention"
)

// The past is let go in steps that are worth it, and much of it at once only when the clock can be believed.
func TestThinIsDue(t *testing.T) {
	policy := retention.Default()
	begin := hlc.FromTime(time.Date(2026, 11, 22, 10, 42, 0, 0, time.UTC))
	kept := policy.Next(retention.Kept{From: begin}, nil, begin+hlc.Timestamp(24*time.Hour))
	for _, c := range []struct {
		later, steady time.Duration
		want          bool
	}{
		{time.Minute, time.Hour, false},
		{15 * time.Minute, time.Second, true},
		{48 * time.Hour, time.Minute, false},
		{48 * time.Hour, settleTime, true},
	} {
		next := policy.Next(kept, nil, begin+hlc.Timestamp(24*time.Hour+c.later))
		if got := due(policy, kept, next, c.steady); got != c.want {
			t.Errorf("%v later, with a clock that is steady for %v: %v", c.later, c.steady, got)
		}
	}
}

// A clock that is set to another time is not believed at once, whether that is a right one or not. That it is set by a little, or that the machine
// slept, does not matter.
func TestClockIsSteady(t *testing.T) {
	var s steadiness
	wall, boot := hlc.FromTime(time.Date(2026, 11, 22, 10, 42, 0, 0, time.UTC)), time.Hour
	for i, c := range []struct{ passed, set, want time.Duration }{
		{0, 0, 0},
		{time.Minute, 0, time.Minute},
		{48 * time.Hour, 0, 48*time.Hour + time.Minute},
		{time.Second, time.Minute, 48*time.Hour + time.Minute + time.Second},
		{time.Second, 24 * time.Hour, 0},
		{time.Second, 0, time.Second},
		{time.Second, -24 * time.Hour, 0},
	} {
		wall, boot = wall+hlc.Timestamp(c.passed+c.set), boot+c.passed
		if got := s.look(wall, boot); got != c.want {
			t.Errorf("look %d: the clock is steady for %v, want %v", i, got, c.want)
		}
	}
}
