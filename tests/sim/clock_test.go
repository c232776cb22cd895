package sim

import (
	"testing"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A large backward clock jump causes no view change, even in an idle cluster. The node still
// accepts its peers' frontiers, because each is close to the previous one.
func TestClockIsSetBack(t *testing.T) {
	defer fatalOnFailure(t)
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
		w.probe(m)
	}
}

// W3: an excluded node's read lease expires before its peers stop waiting for it, even if its clock
// is slow and theirs are fast.
func TestLeaseOfSlowClock(t *testing.T) {
	defer fatalOnFailure(t)
	const phases = 20 // points within a heartbeat interval at which to break the links
	for phase := range time.Duration(phases) {
		w := quietWorld(1)
		others, excluded := w.machines[:2], w.machines[2]
		for _, m := range others {
			m.drift = slew
		}
		excluded.drift = -slew
		for _, m := range w.machines {
			m.start()
		}
		w.quiet = true
		newClient(excluded, 99).readLatest()
		w.finish("view")
		w.runUntil(w.now()+phase*heartbeat/phases, nil)
		newClient(excluded, 99).readLatest()
		w.runUntil(w.now()+heartbeat/phases, nil)
		for _, m := range others {
			w.net.Clog(m.id, excluded.id) // hide the break from the excluded node
			w.net.Break(m.id, excluded.id)
		}
		done := false
		op := namespace.Create{Parent: ids.RootIno, Name: "file", Mode: 0o100644}.Encode()
		newClient(others[0], 99).send(ids.Namespace, op, nil, func() { done = true }, nil)
		if !w.runUntil(w.now()+livenessTimeout, func() bool { return done }) {
			t.Fatal("the remaining nodes made no progress")
		}
		for range 100 {
			newClient(excluded, 99).readLatest()
			w.runUntil(w.now()+time.Millisecond, nil)
		}
	}
}
