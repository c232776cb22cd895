package membership

import (
	"slices"
	"strings"
	"testing"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
)

// A removal is rejected if the remaining nodes would have no quorum.
func TestRemoveRequiresQuorum(t *testing.T) {
	d := newJoinServer(t, "photos")
	d.cluster.nodes = append(d.cluster.nodes, identity.Peer{Node: 3, Addr: "127.0.0.1:3"})
	d.stop(2)
	if err := d.remove(t.Context(), 3); errs.KindOf(err) != errs.Unavailable ||
		!strings.Contains(err.Error(), "the remaining 2 nodes would have no quorum without node 2") ||
		!strings.Contains(hint.Of(err), "dfs node remove") {
		t.Errorf("remove node 3: %v, hint %q", err, hint.Of(err))
	}
	if err := d.remove(t.Context(), 2); err != nil || !slices.Equal(d.cluster.ids(), []ids.NodeID{1, 3}) {
		t.Errorf("remove node 2: %v, %v", err, d.cluster.ids())
	}
}

// A learner that is removed during its promotion stays out.
func TestRemoveDuringPromotion(t *testing.T) {
	d := newJoinServer(t, "photos")
	if _, err := Join(t.Context(), d.token(t, 0), joiner(t)); err != nil {
		t.Fatal(err)
	}
	learner := d.learners()[0]
	if err := d.remove(t.Context(), learner.Node); err != nil {
		t.Fatal(err)
	}
	if err := d.promoteLearner(t.Context(), learner); err != nil || !slices.Equal(d.cluster.ids(), []ids.NodeID{1, 2}) {
		t.Errorf("%v, the cluster has the nodes %v", err, d.cluster.ids())
	}
}

// Only a peer with a quorum reports a node as removed, and the node exits only if the peers that do
// not report it are no majority.
func TestRemovalDetection(t *testing.T) {
	d := newJoinServer(t, "photos")
	d.store.beforeLoad = func() error { return errs.New(errs.Interrupted, "no majority") }
	if err := d.checkMembership(t.Context(), 3); errs.KindOf(err) != errs.Unavailable {
		t.Errorf("without a majority: %v", err)
	}
	d.store.beforeLoad = func() error { // catching up reveals node 3
		d.roster.Set(append(d.cluster.all(), identity.Peer{Node: 3, Addr: "127.0.0.1:3"}))
		return nil
	}
	if err := d.checkMembership(t.Context(), 3); err != nil {
		t.Errorf("recently added node: %v", err)
	}
	if err := d.checkMembership(t.Context(), 4); errs.KindOf(err) != errs.NotFound {
		t.Errorf("removed node: %v", err)
	}
	for _, c := range []struct {
		nodes, reporters int
		want             bool
	}{
		{1, 0, false}, {2, 0, false}, {2, 1, true}, {3, 1, false}, {3, 2, true}, {4, 1, false}, {4, 2, true},
		{5, 2, false}, {5, 3, true},
	} {
		err := checkRemoved(5, make([]identity.Peer, c.nodes), make([]ids.NodeID, c.reporters))
		if (err != nil) != c.want || err != nil && hint.Of(err) == "" {
			t.Errorf("%d of %d nodes report the removal: %v", c.reporters, c.nodes, err)
		}
	}
}
