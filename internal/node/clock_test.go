package node

import (
	"net"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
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
			change := control.RetentionRequest{All: new(day), Hourly: new(time.Duration), Daily: new(time.Duration)}
			if _, err := control.SetRetention.Call(t.Context(), c.config[id].Data, change); err != nil {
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
		if err := removeNodeState(c.config[id].Data); err != nil {
			t.Fatal(err)
		}
	}
	c.start(all...)
	expect(day, "ahead of the clock")
}

// All machines come back after their certificates have expired, and one of them only after the operator has
// accepted the time. A client can connect at the old time and at the new one throughout.
func TestClockAcceptedAfterYears(t *testing.T) {
	const year = 365 * 24 * time.Hour
	c := newMovingCluster(t, 5)
	for _, ahead := range []time.Duration{year + 35*24*time.Hour, 60 * year} {
		before := time.Duration(c.ahead.Load())
		c.stop(1, 2, 3, 4, 5)
		c.ahead.Store(int64(ahead))
		c.start(1, 2, 3, 4)
		c.await(2, func(st *control.Status) bool { return st.Phase == control.Serving && st.Clock.Jump > 0 })
		connectAsClient(t, c.config[2], ahead)
		if _, err := control.AcceptClock.Call(t.Context(), c.config[2].Data, rpc.None{}); err != nil {
			t.Fatal(err)
		}
		connectAsClient(t, c.config[2], before)
		c.start(5)
		for id := range ids.NodeID(5) {
			c.await(id+1, func(st *control.Status) bool {
				return st.Phase == control.Serving && st.Clock.Jump == 0 && len(st.Members) == 5
			})
		}
	}
}

// connectAsClient performs the TLS handshake of a client whose time is ahead of the real time.
func connectAsClient(t *testing.T, node *Config, ahead time.Duration) {
	t.Helper()
	creds, err := datadir.LoadCredentials(node.Data, time.Now)
	must(t, err)
	key, err := identity.NewKey()
	must(t, err)
	nc, err := net.Dial("tcp", node.Listen)
	must(t, err)
	defer nc.Close()
	clock := func() time.Time { return time.Now().Add(ahead) }
	_, _, err = identity.DialClient(t.Context(), nc, creds.Authority().Fingerprint(), key, clock)
	must(t, err)
}
