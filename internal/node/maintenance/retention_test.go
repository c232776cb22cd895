package maintenance

import (
	"testing"
	"time"

	"dfs/internal/hlc"
	"dfs/internal/retention"
)

// MT1: history expires in worthwhile steps, and in large ones only if the clock has been steady.
func TestThinIsDue(t *testing.T) {
	policy := retention.Default()
	begin := hlc.FromTime(time.Date(2026, 11, 22, 10, 42, 0, 0, time.UTC))
	kept := policy.Next(retention.Retained{From: begin}, nil, begin+hlc.Timestamp(24*time.Hour))
	for _, c := range []struct {
		later, steady time.Duration
		want          bool
	}{
		{time.Minute, time.Hour, false},
		{15 * time.Minute, time.Second, true},
		{48 * time.Hour, time.Minute, false},
		{48 * time.Hour, gracePeriod, true},
	} {
		next := policy.Next(kept, nil, begin+hlc.Timestamp(24*time.Hour+c.later))
		if got := thinDue(policy, kept, next, c.steady); got != c.want {
			t.Errorf("%v later, clock steady for %v: due = %v", c.later, c.steady, got)
		}
	}
}

// A large clock step in either direction resets the steady time. Small steps and suspends do not.
func TestClockStability(t *testing.T) {
	var s clockStability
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
		if got := s.observe(wall, boot); got != c.want {
			t.Errorf("step %d: the clock is steady for %v, want %v", i, got, c.want)
		}
	}
}
