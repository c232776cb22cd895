package shards

import (
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// An uncontended writer may fill the ring. After a small operation has queued behind its data, or
// while a peer reads steadily, it is throttled.
func TestBulkThrottle(t *testing.T) {
	n, now := newManualNode(t, &rowFabric{}, 2) // the peer never acknowledges
	n.activate(viewOf(n, 2, 2), false)
	n.view.open = true
	n.order.outbox = n.order.mc.Outbox()
	data := make([]byte, n.cfg.RingBytes/bulkRingDivisor)
	write := func() (waits bool) {
		t.Helper()
		_, retry, err := n.trySubmit(1, contents.Write{Ino: 2}.Encode(), data, SubmitOptions{})
		if err != nil {
			t.Fatal(err)
		}
		n.stepView(n.view)
		return retry != nil
	}
	mkdir := func() {
		t.Helper()
		encoded := namespace.Create{Parent: ids.RootIno, Name: "d"}.Encode()
		_, retry, err := n.trySubmit(ids.Namespace, encoded, nil, SubmitOptions{})
		if retry != nil || err != nil {
			t.Fatalf("operation without data: blocked = %v, err = %v", retry != nil, err)
		}
		n.stepView(n.view)
		n.stepView(n.view) // reacts to the contention seen in the previous step
	}
	mkdir()
	for range 3 {
		if write() {
			t.Error("throttled although the small operation found an empty ring")
		}
	}
	mkdir()
	if !write() {
		t.Error("not throttled after a small operation queued behind data")
	}
	*now += bulkThrottleFor / 2
	mkdir()
	if !write() {
		t.Error("not throttled after a second small operation")
	}
	*now += bulkThrottleFor - time.Millisecond
	if !write() {
		t.Error("throttle expired early")
	}
	*now += time.Millisecond
	if write() {
		t.Error("throttle did not expire")
	}
	for beat := range steadyReaderBeats + 1 {
		if wait := write(); wait != (beat == steadyReaderBeats) {
			t.Errorf("after %d heartbeats with reads: throttled = %v", beat, wait)
		}
		n.view.trackReader(1, true, &n.order.bulk)
		n.stepView(n.view)
	}
}
