package maintenance

import (
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

func TestExpiryIsDue(t *testing.T) {
	ended := time.Unix(1e9, 0)
	state := func(keep time.Duration, produced int64) expiry {
		return expiry{
			rules:    map[ids.Ino]namespace.KeepRule{2: {Keep: keep}},
			produced: map[ids.Group]reading{0: {Gauge: 1, Produced: produced}},
		}
	}
	last := state(time.Hour, 0)
	last.ended, last.took, last.next = ended, time.Second, hlc.FromTime(ended.Add(30*time.Minute))
	for _, c := range []struct {
		what    string
		idle    time.Duration
		current expiry
		want    bool
	}{
		{"no rules", 2 * time.Hour, expiry{}, false},
		{"no change", 10 * time.Minute, state(time.Hour, 0), false},
		{"a version has expired", 30 * time.Minute, state(time.Hour, 0), true},
		{"a write, soon after a pass", time.Minute, state(time.Hour, 1), false},
		{"a write", 3 * time.Minute, state(time.Hour, 1), true},
		{"another rule, while the leader rests", 5 * time.Second, state(0, 0), false},
		{"another rule", 10 * time.Second, state(0, 0), true},
	} {
		if got := last.due(ended.Add(c.idle), c.current); got != c.want {
			t.Errorf("%s: due = %v", c.what, got)
		}
	}
}
