package router_test

import (
	"testing"

	"dfs/shards/router"
)

// A group's throttle reaches members and non-members, and concerns only that group's subgroups.
func TestThrottle(t *testing.T) {
	c := newSplitCluster(t, nil)
	for _, want := range []bool{true, false} {
		c.Replica(2).SetThrottled(want)
		for _, r := range []*router.Router{c.Router(2), c.Router(outsider)} {
			do(t, r, 1, appendOp, []byte("x"))
			do(t, r, 2, appendOp, []byte("x"))
			engaged, _ := r.Throttled(1)
			if other, _ := r.Throttled(2); engaged != want || other {
				t.Errorf("throttled: %v and %v, want %v and false", engaged, other, want)
			}
		}
	}
}
