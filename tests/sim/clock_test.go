package sim

import (
	"testing"
	"time"

	"dfs/internal/ids"
	"dfs/namespace"
)

// A clock that is set back by much ends no view, also of a cluster in which nobody does anything: the promises of the others go on, and are not too
// far ahead of what they promised before.
func TestClockIsSetBack(t *testing.T) {
	defer func() {
		if f, ok := recover().(failure); ok {
			t.Fatal(f.text)
		}
	}()
	w := quietWorld(1)
	for _, m := range w.machines {
		m.start()
	}
	w.runUntil(w.now()+3*time.Second, nil)
	view := w.changes.newest
	w.machines[1].offset = -time.Hour
	w.runUntil(w.now()+time.Minute, nil)
	if now := w.changes.newest; len(view.Members) != 3 || now.ID != view.ID {
		t.Errorf("view %d with members %v became view %d", view.ID, view.Members, now.ID)
	}
	for _, m := range w.machines {
		w.lastWords(m)
	}
}

// W3: a node that is left out reads no longer than the others wait for it, though its clock is slow and theirs are fast.
func TestLeaseOfSlowClock(t *testing.T) {
	defer func() {
		if f, ok := recover().(failure); ok {
			t.Fatal(f.text)
		}
	}()
	const phases = 20 // of a heartbeat, in which the links break
	for phase := range time.Duration(phases) {
		w := quietWorld(1)
		others, left := w.machines[:2], w.machines[2]
		for _, m := range others {
			m.fast = slew
		}
		left.fast = -slew
		for _, m := range w.machines {
			m.start()
		}
		w.quiet = true
		newClient(left, 99).now()
		w.finish("view")
		w.runUntil(w.now()+phase*heartbeat/phases, nil)
		newClient(left, 99).now()
		w.runUntil(w.now()+heartbeat/phases, nil)
		for _, m := range others {
			w.net.Clog(m.id, left.id) // it does not hear that the links break
			w.net.Break(m.id, left.id)
		}
		done := false
		op := namespace.Create{Parent: ids.RootIno, Name: "file", Mode: 0o100644}.Encode()
		newClient(others[0], 99).send(ids.Namespace, op, nil, func() { done = true }, nil)
		if !w.runUntil(w.now()+patience, func() bool { return done }) {
			t.Fatal("the others do not go on")
		}
		for range 100 {
			newClient(left, 99).now()
			w.runUntil(w.now()+time.Millisecond, nil)
		}
	}
}
