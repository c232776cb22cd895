package router_test

import (
	"testing"

	"dfs/shards/router"
	"dfs/tests/filecluster"
)

// A group's throttle reaches members and non-members, and concerns only that group's subgroups.
func TestThrottle(t *testing.T) {
	c := filecluster.NewSplit(t, nil)
	for _, want := range []bool{true, false} {
		c.Replica(2).SetThrottled(want)
		for _, r := range []*router.Router{c.Router(2), c.Router(filecluster.Outsider)} {
			filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("x"))
			filecluster.Do(t, r, 2, filecluster.AppendOp, []byte("x"))
			engaged, _ := r.Throttled(1)
			if other, _ := r.Throttled(2); engaged != want || other {
				t.Errorf("throttled: %v and %v, want %v and false", engaged, other, want)
			}
		}
	}
}
