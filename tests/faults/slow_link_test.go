package faults

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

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

// Readers fill a client's link, so that the terms of its rights end. The client must not answer that by
// fetching the same bytes again and again.
func TestReadersFillTheLink(t *testing.T) {
	t.Parallel()
	const client, files, fileSize = size + 1, 8, 4 << 20
	w := newNetwork(t, client)
	c := deployIn(t, w)
	data := make([]byte, fileSize)
	rand.Read(data)
	for i := range files {
		must(0, os.WriteFile(c.path(1, fmt.Sprint(i)), data, 0o644))(t)
	}
	w.limitNode(client, 32)
	defer w.unlimitNode(client)
	readers := exec.CommandContext(t.Context(), "sh", "-c", `ls "$0" | xargs -P0 -I@ cmp "$0/@" "$1/@"`, c.path(1), c.path(client))
	done := make(chan error, 1)
	go func() { done <- readers.Run() }()
	for len(done) == 0 {
		time.Sleep(100 * time.Millisecond)
		counter := must(os.ReadFile("/sys/class/net/" + w.port(client) + "/statistics/tx_bytes"))(t)
		// A read is made twice if the lease on its directory ends meanwhile.
		if sent := must(strconv.Atoi(strings.TrimSpace(string(counter))))(t); sent > 4*files*fileSize {
			t.Fatalf("the client has received %d bytes for %d, and is still reading", sent, files*fileSize)
		}
	}
	must(0, <-done)(t)
}
