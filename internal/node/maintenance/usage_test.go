package maintenance

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/usage"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

func TestExpiryIsDue(t *testing.T) {
	ended := time.Unix(1e9, 0)
	state := func(keep time.Duration, produced int64) expiry {
		return expiry{
			rules:    map[ids.Ino]retain.KeepRule{2: {Keep: keep}},
			produced: map[ids.Group]reading{0: {Gauge: 1, Produced: produced}},
		}
	}
	last := state(time.Hour, 0)
	last.ended, last.took, last.next = ended, time.Second, hlc.FromTime(ended.Add(30*time.Minute))
	if !last.due(ended.Add(time.Second), state(0, 0)) {
		t.Error("a single slow pass suspends the rules")
	}
	last.tookBefore = time.Second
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

// The rule of a directory discards the history below it in all groups, once that is old enough.
func TestKeepRule(t *testing.T) {
	for _, g := range bothGroups {
		simulate(t, func(w *world) {
			dir := w.create(ids.RootIno, namespace.Directory)
			inside, outside := w.file(dir, g), w.file(ids.RootIno, g)
			w.do(retain.SetKeep{Dir: dir, Keep: 20 * time.Second})
			inside.write("old")
			replaced := inside.write("current")
			outside.churn(2)
			discarded := func(f file) bool { return retain.HorizonOf(w.names(), f.ino).Before >= replaced }
			if w.pass(15 * time.Second); discarded(inside) {
				w.Errorf("group %d: a version was discarded early", g)
			}
			if w.pass(15 * time.Second); !discarded(inside) || discarded(outside) {
				w.Errorf("group %d: discarded inside: %v, outside: %v", g, discarded(inside), discarded(outside))
			}
			inside.expectVersion(hlc.Latest, "current")
		})
	}
}

// One group that is down does not suspend the rules in the others.
func TestKeepRuleWhileGroupIsDown(t *testing.T) {
	simulate(t, func(w *world) {
		dir := w.create(ids.RootIno, namespace.Directory)
		w.do(retain.SetKeep{Dir: dir, Keep: time.Second})
		w.pass(5 * time.Second)
		w.cutOff()
		f := w.file(dir, near)
		f.churn(2)
		if w.pass(3 * gaugeTimeout); retain.HorizonOf(w.names(), f.ino).Before == 0 {
			w.Error("nothing was discarded")
		}
	})
}

// dfs du adds up all groups, whichever node is asked.
func TestUsageOfTree(t *testing.T) {
	simulate(t, func(w *world) {
		w.file(ids.RootIno, near).churn(2)
		w.file(ids.RootIno, far).churn(4)
		q := usage.Everything
		q.Topic = usage.TopicTree
		report, err := fsstore.UsageMethod.CallNamespace(w.Context(), w.Router(ids.NodeID(far)), q)
		w.must(err)
		if top := report.Tree.Entries[0]; top.Live != 2*versionSize || top.History/versionSize != 4 {
			w.Errorf("got %+v", top)
		}
	})
}

// Any user can ask for a scan, so one runs at a time and few may wait.
func TestScansAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tasks, failed := &Tasks{}, make(chan error, maxScans)
		done, _ := tasks.awaitTurn(t.Context())
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for range maxScans {
			go func() { _, err := tasks.awaitTurn(ctx); failed <- err }()
		}
		kinds := map[errs.Kind]int{}
		for range maxScans {
			kinds[errs.KindOf(<-failed)]++
		}
		done()
		if _, err := tasks.awaitTurn(t.Context()); err != nil || kinds[errs.Busy] != 1 ||
			kinds[errs.Interrupted] != maxScans-1 {
			t.Errorf("the waiting scans ended with %v, and the next with %v", kinds, err)
		}
	})
}
