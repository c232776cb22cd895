package sim

import (
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// G14: peers keep revoking a node's lock while it leaves and rejoins the view. No revocation is
// delivered in a view that includes the node, even one submitted before that view.
func TestNoLockIsTakenFromAMember(t *testing.T) {
	defer fatalOnFailure(t)
	w := quietWorld(1)
	for _, m := range w.machines {
		m.start()
	}
	in := func(members int) {
		t.Helper()
		if !w.runUntil(w.now()+10*time.Second, func() bool { return len(w.changes.newest.Members) == members }) {
			t.Fatalf("no view with %d members", members)
		}
	}
	in(3)
	holder := w.machines[2]
	owner := locks.Owner{Node: holder.id, Incarnation: holder.incarnation}
	var take func(c *client)
	take = func(c *client) {
		op := locks.Unlock{Ino: 7, Owner: owner, End: locks.MaxEnd}
		c.send(ids.Namespace, op.Encode(), nil, nil, func() { w.after(500*time.Microsecond, func() { take(c) }) })
	}
	for _, m := range w.machines[:2] {
		take(newClient(m, 0))
	}
	for range 10 {
		w.faults.stop(holder, 2*suspectAfter)
		in(2)
		in(3)
		w.runUntil(w.now()+100*time.Millisecond, nil)
	}
	taken, spared := 0, 0
	for _, e := range w.order.entries {
		from, _, ok := locks.RevokesLocks(e.op, e.id.node)
		view := w.views[e.version.View()]
		switch {
		case !ok:
			spared++
		case view.Rank(from) >= 0:
			t.Fatalf("G14: node %d revoked a lock of member %d at %v", e.id.node, from, e.version)
		default:
			taken++
		}
	}
	if taken == 0 || spared == 0 {
		t.Errorf("%d revocations delivered and %d suppressed, want some of each", taken, spared)
	}
}
