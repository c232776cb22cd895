package views

import "testing"

// awaitNextView steps the cluster until n has opened a view after the given one.
func (c *cluster) awaitNextView(n *node, after View) View {
	c.t.Helper()
	for i := 0; !n.open || n.view.ID == after.ID; i++ {
		if i > 100_000 {
			c.t.Fatal("no new view")
		}
		c.step()
	}
	return n.view
}

// The next view leaves out an excluded node, even the leader, and a later one readmits it.
func TestExclude(t *testing.T) {
	c := newActiveCluster(t)
	slow, other := c.nodes[0], c.nodes[2]
	if !other.core.CanExclude(slow.id) || other.core.CanExclude(99) {
		t.Fatal("CanExclude must hold for the members of a full view, and only for them")
	}
	before := other.view
	c.apply(other, other.core.Exclude(slow.id))
	if v := c.awaitNextView(other, before); len(v.Members) != 2 || v.Rank(slow.id) >= 0 {
		t.Errorf("members = %v", v.Members)
	}
	if other.core.CanExclude(c.nodes[1].id) {
		t.Error("V6: CanExclude holds for a member that the quorum needs")
	}
	c.converge()
}

// V6: exclusions that would leave no quorum are ignored.
func TestExcludeKeepsQuorum(t *testing.T) {
	c := newActiveCluster(t)
	a, b := c.nodes[0], c.nodes[1]
	before := a.view
	c.apply(a, a.core.Exclude(b.id))
	c.apply(b, b.core.Exclude(a.id))
	if v := c.awaitNextView(c.nodes[2], before); len(v.Members) != 3 {
		t.Errorf("V6: members = %v", v.Members)
	}
}
