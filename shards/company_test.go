package shards

import (
	"testing"
	"time"

	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
	"dfs/views"
)

// Who writes alone may fill the ring. Once something that is not bulk had to wait behind it, data leaves others room, for a while.
func TestDataLeavesRoom(t *testing.T) {
	n, now := alone(t, &rowFabric{}, 2) // the other one never acknowledges anything
	n.activate(views.View{ID: 2, Members: []views.Member{n.cfg.Self, {Node: 2, Incarnation: 1}}, Nodes: n.cfg.Nodes}, false)
	n.view.open = true
	n.orders[0].outbox = n.orders[0].mc.Outbox()
	data := make([]byte, n.cfg.RingBytes/shared)
	write := func() (waits bool) {
		t.Helper()
		_, room, err := n.TrySubmit(1, objects.Write{Ino: 2}.Encode(), data)
		if err != nil {
			t.Fatal(err)
		}
		n.stepView(n.view)
		return room != nil
	}
	mkdir := func() {
		t.Helper()
		if _, room, err := n.TrySubmit(ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "d"}.Encode()); room != nil || err != nil {
			t.Fatalf("an operation without data has to wait (%v), %v", room != nil, err)
		}
		n.stepView(n.view)
		n.stepView(n.view) // takes note of what the last one brought
	}
	mkdir()
	for range 3 {
		if write() {
			t.Error("data waits though the ring was empty when something else came")
		}
	}
	if mkdir(); !write() {
		t.Error("data goes on filling the ring though others wait")
	}
	*now += companyFor / 2
	if mkdir(); !write() {
		t.Error("the others are forgotten")
	}
	if *now += companyFor - time.Millisecond; !write() {
		t.Error("the others are forgotten too early")
	}
	if *now += time.Millisecond; write() {
		t.Error("data leaves room for nobody")
	}
	for beat := range goesOn + 1 {
		if wait := write(); wait != (beat == goesOn) {
			t.Errorf("the other node has read during %d heartbeats, data waits: %v", beat, wait)
		}
		n.noteReader(n.view, 1, true)
		n.stepView(n.view)
	}
}
