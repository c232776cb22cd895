package faults

import (
	"os"
	"slices"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/node"
)

// G15: the other nodes name a node with a slow link, and finish a large write without it. It
// returns once its link is repaired.
func TestSlowLinkIsDemoted(t *testing.T) {
	w := newNetwork(t, size)
	c := startIn(t, w, func(*node.Config) {})
	w.limitNode(3, 2)
	written := make(chan error, 1)
	go func() { written <- os.WriteFile(c.path(1, "big"), make([]byte, 40<<20), 0o600) }()
	for n := 1; n <= 2; n++ {
		waitFor(t, "node 3 to be named", func() bool {
			s, err := control.GetStatus(t.Context(), c.Nodes[n-1].Config.Data)
			return err == nil && slices.ContainsFunc(s.Nodes, func(p control.Node) bool {
				return p.Node == 3 && p.Slow == "link" && p.Demoted && !p.InView
			})
		})
	}
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	w.unlimitNode(3)
	c.awaitMembers(3, size)
}
