package router_test

import (
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/tests/filecluster"
)

// The routes may tell of a full disk after the gateway has reported space again. They count only without a session.
func TestSessionOverridesFullRoutes(t *testing.T) {
	c := filecluster.NewSplit(t, nil)
	r := c.Router(filecluster.Outsider)
	filecluster.Do(t, r, 1, filecluster.AppendOp, []byte("x"))
	routes := r.Routes()
	routes.Full = map[ids.Group]bool{routes.Owner[1]: true, routes.Owner[2]: true}
	r.SetRoutes(routes)
	if r.HasDiskSpace(2) {
		t.Error("a group without a session has space, although the routes say that it is full")
	}
	if !r.HasDiskSpace(1) {
		t.Error("a group is full, although its gateway has reported space")
	}
	c.Disconnect(filecluster.Outsider, 2)
	if r.HasDiskSpace(1) {
		t.Error("the report of a session that has ended overrides the routes")
	}
}
