package sim

import (
	"testing"
	"time"

	"dfs/internal/ids"
	"dfs/namespace"
)

// G14: while a node is away others take a lock from it, again and again, and it comes back in the midst of that. In the order no lock is taken
// from a member of the view, also not by what was submitted before the view began.
func TestNoLockIsTakenFromAMember(t *testing.T) {
	defer func() {
		if f, ok := recover().(failure); ok {
			t.Fatal(f.text)
		}
	}()
	w := quietWorld(1)
	for _, m := range w.machines {
		m.start()
	}
	in := func(members int) {
		t.Helper()
		if !w.runUntil(w.now()+10*time.Second, func() bool { return len(w.changes.newest.Members) == members }) {
			t.Fatalf("there is no view of %d", members)
		}
	}
	in(3)
	holder := w.machines[2]
	owner := namespace.LockOwner{Node: holder.id, Incarnation: holder.life}
	var take func(c *client)
	take = func(c *client) {
		op := namespace.Unlock{Ino: 7, Owner: owner, End: namespace.MaxLockEnd}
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
		from, _, ok := namespace.TakesLocks(e.op, e.id.node)
		view := w.views[e.version.View()]
		switch {
		case !ok:
			spared++
		case view.Rank(from) >= 0:
			t.Fatalf("G14: node %d takes a lock from node %d at %v, in a view with it", e.id.node, from, e.version)
		default:
			taken++
		}
	}
	if taken == 0 || spared == 0 {
		t.Errorf("%d locks were taken, and %d were not", taken, spared)
	}
}
