package faults

import (
	"context"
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

// The messages about rights share a client's link with its data.
func TestClientFillsItsLink(t *testing.T) {
	const client = size + 1
	w := newNetwork(t, client)
	c := deployIn(t, w)
	w.limitNode(client, 32)
	defer w.unlimitNode(client)
	c.checkWriterOnFullLink(client)
	c.checkReadersOnFullLink(w, client)
}

// LE8: another mount sees the writes that have returned, although the link needs seconds for them.
func (c *cluster) checkWriterOnFullLink(client int) {
	const length = 10 << 20
	f := must(os.Create(c.path(client, "written")))(c.t)
	defer f.Close()
	for range length >> 20 {
		must(f.Write(make([]byte, 1<<20)))(c.t)
	}
	if got := must(os.Stat(c.path(1, "written")))(c.t).Size(); got != length {
		c.t.Errorf("another mount sees %d of %d bytes", got, length)
	}
	must(0, os.Remove(f.Name()))(c.t)
}

// The terms of the client's rights end during its reads. The client must not answer that by fetching the same
// bytes again and again.
func (c *cluster) checkReadersOnFullLink(w *network, client int) {
	const files, fileSize = 8, 4 << 20
	t := c.t
	data := make([]byte, fileSize)
	rand.Read(data)
	for i := range files {
		must(0, os.WriteFile(c.path(1, fmt.Sprint(i)), data, 0o644))(t)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	readers := exec.CommandContext(ctx, "sh", "-c", `ls "$0" | xargs -P0 -I@ cmp "$0/@" "$1/@"`, c.path(1), c.path(client))
	done := make(chan error, 1)
	go func() { done <- readers.Run() }()
	for len(done) == 0 {
		time.Sleep(100 * time.Millisecond)
		// Unlike /sys, /proc/net follows the network namespace of the test. The tenth field is the bytes sent.
		counter := must(exec.Command("awk", "/"+w.port(client)+":/ { print $10 }", "/proc/net/dev").Output())(t)
		// A read is made twice if the lease on its directory ends meanwhile.
		if sent := must(strconv.Atoi(strings.TrimSpace(string(counter))))(t); sent > 4*files*fileSize {
			t.Fatalf("the client has received %d bytes for %d, and is still reading", sent, files*fileSize)
		}
	}
	must(0, <-done)(t)
}
