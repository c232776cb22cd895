package membership

import (
	"strings"
	"testing"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// The link of a removed node may go down after its state was dropped.
func TestLinkDownAfterRemoval(t *testing.T) {
	l := newLinks(func() map[ids.NodeID]string { return nil })
	l.onUp(3)
	l.forget(3)
	l.onDown(3, fabric.ErrPeerClosed)
	if l.connected(3) {
		t.Error("a forgotten node is connected")
	}
}

// If two processes have the same node ID, the older is rejected while the newer is connected.
func TestClonedNodeIsRejected(t *testing.T) {
	l := newLinks(func() map[ids.NodeID]string { return nil })
	connect := func(incarnation uint32, ok bool) {
		t.Helper()
		if err := l.checkIncarnation(3, hello{Incarnation: incarnation}); (err == nil) != ok ||
			!ok && !strings.Contains(err.Error(), "node 3 runs twice") {
			t.Errorf("incarnation %d: %v", incarnation, err)
		}
	}
	connect(100, true)
	l.onUp(3)
	connect(100, true) // reconnects before this end notices the broken link
	connect(200, true)
	connect(100, false)
	l.onDown(3, fabric.ErrPeerClosed)
	connect(100, true)
	l.onUp(3)
	l.forget(3) // node 3 is replaced
	connect(50, true)
}
