package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
)

// The clocks of all nodes of a cluster with several groups jump by a day.
func TestClocksJump(t *testing.T) {
	const day = 24 * time.Hour
	c, all := newMovingCluster(t, 4), []ids.NodeID{1, 2, 3, 4}
	c.await(1, func(st *control.Status) bool { return len(st.Groups) > 1 && st.Rebalancing == nil })
	expect := func(ahead time.Duration, problem string) {
		t.Helper()
		for _, id := range all {
			c.await(id, func(st *control.Status) bool {
				return st.Phase == control.Serving && strings.Contains(st.Clock.Problem, problem) &&
					(problem != "" || st.Clock.Problem == "")
			})
			change := control.Policy{All: day}
			if _, err := control.SetPolicy.Call(t.Context(), c.config[id].Data, change); err != nil {
				t.Fatalf("node %d: %v", id, err)
			}
			c.await(id, func(st *control.Status) bool {
				off := time.Duration(st.Subgroups[0].Frontier - hlc.FromTime(time.Now()))
				return (off - ahead).Abs() < time.Hour
			})
		}
	}
	c.ahead.Store(int64(day))
	expect(0, "jumped forward by 1d")
	c.stop(4)
	c.start(4)
	expect(0, "jumped forward by 1d")

	// The operator accepts the wrong time, and corrects the clocks later.
	if _, err := control.AcceptClock.Call(t.Context(), c.config[2].Data, rpc.None{}); err != nil {
		t.Fatal(err)
	}
	expect(day, "")
	c.ahead.Store(0)
	expect(day, "jumped back by 1d")
	if _, err := control.AcceptClock.Call(t.Context(), c.config[3].Data, rpc.None{}); err != nil {
		t.Fatal(err)
	}
	expect(day, "ahead of the clock")

	// The logs alone tell that the timestamps are ahead.
	c.stop(all...)
	for _, id := range all {
		if err := os.Remove(filepath.Join(c.config[id].Data, "clock")); err != nil {
			t.Fatal(err)
		}
	}
	c.start(all...)
	expect(day, "ahead of the clock")
}
