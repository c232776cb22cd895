package maintenance

import (
	"fmt"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

const testBudget = 8 * versionSize

func (w *world) history() *control.History {
	h, err := w.nodes[far].History(w.Context())
	w.must(err)
	return h
}

func (w *world) refused() bool { return retain.GetProducer(w.names(), retain.Producer{}).Refused }

// churn writes n versions.
func (f file) churn(n int) {
	for i := range n {
		f.write(fmt.Sprint(i))
		f.pass(budgetPeriod)
	}
}

// The budget thins the file that produces the history, in whichever group, and spares a quiet one.
func TestBudgetThins(t *testing.T) {
	for _, g := range bothGroups {
		simulate(t, func(w *world) {
			w.setBudget(testBudget)
			busy, quiet := w.file(ids.RootIno, g), w.file(ids.RootIno, g)
			quiet.churn(2)
			busy.churn(30)
			w.pass(2 * recheckPeriod)
			h := w.history()
			if h.Bytes > testBudget || h.Bytes < 2*versionSize || h.Budget != testBudget || h.Automatic ||
				h.Producers[0].Thinned < 20*versionSize || h.Producers[0].Refused {
				w.Errorf("group %d: the history is %+v", g, h)
			}
			if horizon := retain.HorizonOf(w.names(), quiet.ino); horizon.Before != 0 {
				w.Errorf("the quiet file was thinned: %+v", horizon)
			}
			busy.expectVersion(hlc.Latest, "29")
		})
	}
}

// A lower budget takes effect without a further write, but only at the leader's hands.
func TestBudgetIsLowered(t *testing.T) {
	simulate(t, func(w *world) {
		w.file(ids.RootIno, far).churn(30)
		w.pass(2 * recheckPeriod)
		w.nodes[near].follower.Store(true)
		w.setBudget(2 * testBudget)
		w.pass(2 * recheckPeriod)
		if h := w.history(); h.Bytes < 29*versionSize {
			w.Errorf("a follower has thinned the history: %+v", h)
		}
		w.nodes[near].follower.Store(false)
		for _, budget := range []int64{2 * testBudget, testBudget} {
			w.setBudget(uint64(budget))
			if w.pass(time.Second); w.history().Bytes > budget {
				w.Errorf("the history is %+v", w.history())
			}
		}
	})
}

// Snapshots are never thinned. If they exceed the budget, writes are refused until they are deleted. That a
// group is down is no sign that they have been.
func TestBudgetRefuses(t *testing.T) {
	simulate(t, func(w *world) {
		w.setBudget(testBudget)
		f, times := w.file(ids.RootIno, far), map[string]hlc.Timestamp{}
		for i := range 2 * testBudget / versionSize {
			name := fmt.Sprint("s", i)
			f.write(name)
			times[name] = w.snapshot(name)
		}
		if w.pass(2 * recheckPeriod); !w.refused() {
			w.Fatalf("writes are accepted with the history %+v", w.history())
		}
		heal := w.cutOff()
		if w.pass(3 * (gaugeTimeout + recheckPeriod)); !w.refused() {
			w.Error("writes are accepted while the group with the snapshots is down")
		}
		heal()
		for name, at := range times {
			f.expectVersion(at, name)
			w.do(retain.RemoveSnapshot{Name: name})
		}
		if w.pass(3 * recheckPeriod); w.refused() {
			w.Errorf("writes are refused with the history %+v", w.history())
		}
	})
}

// One group that is down does not suspend the budget in the others.
func TestBudgetWhileGroupIsDown(t *testing.T) {
	simulate(t, func(w *world) {
		w.setBudget(testBudget)
		f := w.file(ids.RootIno, near)
		w.pass(time.Second)
		w.cutOff()
		f.churn(30) // calls for a census before the group is known to be down
		if w.pass(2 * gaugeTimeout); retain.HorizonOf(w.names(), f.ino).Before == 0 {
			w.Error("the file was not thinned")
		}
	})
}
