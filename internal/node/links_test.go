package node

import (
	"strings"
	"testing"

	"dfs/internal/fabric"
	"dfs/internal/ids"
)

// A node that is taken out of the cluster may close its connection at the same moment: the end is heard after it was forgotten.
func TestEndOfForgottenLink(t *testing.T) {
	l := newLinks(func() map[ids.NodeID]string { return nil })
	l.begin(3)
	l.forget(3)
	l.end(3, fabric.ErrPeerClosed)
	if l.connected(3) {
		t.Error("a forgotten node is connected")
	}
}

// Of two processes that are one node the one that was started first is refused, as long as the other is connected.
func TestRunsTwice(t *testing.T) {
	l := newLinks(func() map[ids.NodeID]string { return nil })
	come := func(incarnation uint32, ok bool) {
		t.Helper()
		if err := l.meet(3, hello{Incarnation: incarnation}); (err == nil) != ok || !ok && !strings.Contains(err.Error(), "node 3 runs twice") {
			t.Errorf("incarnation %d: %v", incarnation, err)
		}
	}
	come(100, true)
	l.begin(3)
	come(100, true) // its link broke, and this end has not heard of it
	come(200, true)
	come(100, false)
	l.end(3, fabric.ErrPeerClosed)
	come(100, true)
	l.begin(3)
	l.forget(3) // and another one takes its number
	come(50, true)
}
