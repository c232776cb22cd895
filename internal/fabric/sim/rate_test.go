package sim

import (
	"testing"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// Two senders share a receiver's rate equally, whatever the size of their packets.
func TestRateIsShared(t *testing.T) {
	const rate, total = 1 << 20, 1 << 20
	n := New(Config{})
	n.SetRate(1, rate, 0)
	receiver := n.Endpoint(1, fabric.Events{})
	senders := map[int]*Endpoint{100: n.Endpoint(2, fabric.Events{}), total: n.Endpoint(3, fabric.Events{})}
	for n.Step() {
	}
	for size, ep := range senders {
		for range total / size {
			ep.Send(1, make([]byte, size))
			ep.Flush()
		}
	}
	for end := n.Now() + 1e9; n.Now() < end && n.Step(); {
	}
	for _, from := range []ids.NodeID{2, 3} {
		if got := receiver.ReceivedFrom(from); got < rate*45/100 || got > rate*55/100 {
			t.Errorf("received %d bytes from node %d in a second, want about %d", got, from, rate/2)
		}
	}
}
