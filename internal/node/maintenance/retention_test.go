package maintenance

import (
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/retention"
)

// MT1: history expires in worthwhile steps, and in large ones only if the node has run for a while.
func TestThinIsDue(t *testing.T) {
	policy := retention.Default()
	begin := hlc.FromTime(time.Date(2026, 11, 22, 10, 42, 0, 0, time.UTC))
	kept := policy.Next(retention.Retained{From: begin}, nil, begin+hlc.Timestamp(24*time.Hour))
	for _, c := range []struct {
		later, uptime time.Duration
		want          bool
	}{
		{time.Minute, time.Hour, false},
		{15 * time.Minute, time.Second, true},
		{48 * time.Hour, time.Minute, false},
		{48 * time.Hour, gracePeriod, true},
	} {
		next := policy.Next(kept, nil, begin+hlc.Timestamp(24*time.Hour+c.later))
		if got := thinDue(policy, kept, next, c.uptime); got != c.want {
			t.Errorf("%v later, running for %v: due = %v", c.later, c.uptime, got)
		}
	}
}
