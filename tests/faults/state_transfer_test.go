package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/node"
	"dfs/tests/residue"
	"dfs/tests/testenv"
)

// FT1: a node that was down past the log's compaction horizon, and a new node, both catch up by
// state transfer. The transfer survives crashes of its receiver and sender, and yields an identical
// tree.
func TestStateTransfer(t *testing.T) {
	c, rng := newSecure(t, func(c *node.Config) { c.CatchUp = config.Duration(time.Second) }), testenv.Rand(t)
	keep := keepAll(time.Second)
	if _, err := control.SetRetention.Call(t.Context(), c.Nodes[0].Config.Data, keep); err != nil {
		t.Fatal(err)
	}
	c.kill(3)
	c.awaitMembers(1, 2)
	c.shell(`mkdir $0/missed-name $0/small && for i in $(seq 300); do echo $i >$0/small/$i; done
		for i in $(seq 8); do
			dd if=/dev/urandom of=$0/large$i bs=1M count=40 conv=fsync 2>/dev/null
			[ $i = 3 ] || [ $i = 7 ] || rm $0/large$i
		done
		ln -s small $0/link; chmod 4711 $0/small/7; rm $0/small/1*`, c.path(1))
	for n := 1; n <= 2; n++ {
		c.awaitCompaction(n)
		c.awaitDropped(n, "missed-name")
	}

	for _, victim := range []int{3, 3, 1, 2} {
		returned := make(chan struct{})
		go func() {
			defer close(returned)
			_, err := c.Start(t.Context(), c.program, c.Nodes[2:3])
			if err != nil && victim != 3 {
				t.Error(err)
			}
		}()
		c.killDuring(victim, time.Duration(rng.IntN(1000))*time.Millisecond, func() {})
		if victim != 3 {
			c.restart(victim)
		}
		<-returned
	}
	c.checkTransferred(3)
	want := c.tree(1)
	c.checkTree(3, want)

	c.grow()
	c.checkTree(4, want)
	c.kill(1, 2, 3, 4)
	c.restart(1, 2, 3, 4)
	for n := 1; n <= 4; n++ {
		c.checkTree(n, want)
	}
	c.kill(1)
	c.awaitMembers(2, 3)
	c.checkTree(3, want)
	c.checkTree(4, want)
}

// awaitCompaction waits until node n has compacted its first log segment to almost nothing. The records may
// have lost only their data then, and still serve a node that catches up.
func (c *cluster) awaitCompaction(n int) {
	c.t.Helper()
	waitFor(c.t, fmt.Sprintf("node %d to compact its first log segment", n), func() bool {
		all, err := filepath.Glob(c.inFirstGroup(n, "segments", "segment-*"))
		if err != nil || len(all) == 0 {
			return false
		}
		first, err := os.Stat(all[0])
		return err == nil && first.Size() < 64<<10
	})
}

// awaitDropped waits until the log of node n has no record with a name.
func (c *cluster) awaitDropped(n int, name string) {
	c.t.Helper()
	waitFor(c.t, "the first records to be dropped", func() bool {
		time.Sleep(200 * time.Millisecond)
		return len(residue.Find(c.t, c.inFirstGroup(n, "segments"), name)) == 0
	})
}

// checkTransferred checks that node n logged a state transfer.
func (c *cluster) checkTransferred(n int) {
	c.t.Helper()
	if b, err := os.ReadFile(c.Nodes[n-1].LogPath()); err != nil ||
		!strings.Contains(string(b), "starting state transfer") {
		c.t.Errorf("node %d logged no state transfer: %v", n, err)
	}
}

// tree lists every file on node n with its attributes and content hash.
func (c *cluster) tree(n int) string {
	c.t.Helper()
	return c.shell(`cd $0; find . -printf '%p %y %m %n %s %T@ %l\n' | sort; `+
		`find . -type f -print0 | sort -z | xargs -0 sha256sum`, c.path(n))
}

func (c *cluster) checkTree(n int, want string) {
	c.t.Helper()
	if got := c.tree(n); got != want {
		c.t.Errorf("FT1: node %d has tree\n%s\nwant\n%s", n, got, want)
	}
}
