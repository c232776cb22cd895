package maintenance

import (
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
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

// Only the leader expires history, and every node reports how far it reaches.
func TestHistoryExpires(t *testing.T) {
	simulate(t, func(w *world) {
		w.nodes[near].follower.Store(true)
		w.keepAll(10 * time.Second)
		snapshot := control.Snapshot{Name: "s", At: w.snapshot("s")}
		w.pass(30 * time.Second)
		if r := w.nodes[near].Retention(w.Context()); r.From > snapshot.At {
			w.Errorf("a follower has expired the history up to %v", r.From)
		}
		w.nodes[near].follower.Store(false)
		w.pass(30 * time.Second)
		for _, g := range bothGroups {
			r := w.nodes[g].Retention(w.Context())
			age := time.Since(r.From.Time())
			if r.Policy.All != 10*time.Second || age < r.Policy.All || age > r.Policy.All+2*thinPeriod ||
				len(r.Snapshots) != 1 || r.Snapshots[0] != snapshot {
				w.Errorf("node %d reports %+v, which reaches back %v", g, r, age)
			}
		}
	})
}

// dfs status does not hang, and does not forget the policy, while the namespace is unreachable.
func TestRetentionWithoutNamespace(t *testing.T) {
	simulate(t, func(w *world) {
		w.keepAll(time.Hour)
		w.nodes[far].Retention(w.Context())
		w.cutOff()
		began := time.Now()
		r := w.nodes[far].Retention(w.Context())
		if r == nil || r.Policy.All != time.Hour || time.Since(began) > time.Second {
			w.Errorf("got %+v after %v", r, time.Since(began))
		}
	})
}

// A setting that was acknowledged survives a power failure.
func TestSettingsAreDurable(t *testing.T) {
	simulate(t, func(w *world) {
		if err := w.setPolicy(w.nodes[far].Tasks, -1); hint.Of(err) == "" {
			w.Errorf("an invalid policy: %v", err)
		}
		w.pass(gcPollPeriod * 5 / 4) // no task syncs at this moment
		w.must(w.setPolicy(w.nodes[near].Tasks, time.Hour))
		if log := w.nodes[near].log; log.Durable() != log.End() {
			w.Errorf("the log is durable up to %v, of %v", log.Durable(), log.End())
		}
	})
}

// MT2: the tasks follow the namespace to another group, and its former owner collects by a copy of the rules.
func TestNamespaceMoves(t *testing.T) {
	simulate(t, func(w *world) {
		w.keepAll(10 * time.Second)
		f := w.file(ids.RootIno, near)
		f.write("snapshot")
		at := w.snapshot("s")
		f.write("expired")
		w.Move(far, ids.Namespace)
		f.write("current")
		w.pass(2 * minErasurePeriod)
		f.expectStored(false, "expired")
		f.expectVersion(at, "snapshot")
		if r := w.nodes[near].Retention(w.Context()); time.Since(r.From.Time()) > time.Minute || len(r.Snapshots) != 1 {
			w.Errorf("the former owner reports %+v", r)
		}
	})
}
