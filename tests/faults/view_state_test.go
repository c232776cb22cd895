package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// FT1: the cluster recovers when one or all nodes lose their persistent view state, which includes
// their Paxos promises.
func TestLostViewState(t *testing.T) {
	c := start(t, devOptions)
	user := spawn(t, "calls")
	for _, damaged := range [][]int{{3}, {1}, {1, 2, 3}} {
		name := fmt.Sprint("forgotten-by", damaged)
		at := damaged[0]%size + 1
		user.must(t, call{Op: "create", Path: c.path(at, name)})
		user.must(t, call{Op: "put", Path: c.path(at, name), Data: "old"})
		c.kill(damaged...)
		for _, n := range damaged {
			for _, path := range []string{filepath.Join(c.Nodes[n-1].Config.Data, "view"), c.inFirstGroup(n, "view")} {
				if err := os.Truncate(path, 512); err != nil {
					t.Fatal(err)
				}
			}
		}
		if len(damaged) == 1 {
			user.must(t, call{Op: "put", Path: c.path(at, name), Data: "new"})
		}
		c.restart(damaged...)
		want := user.must(t, call{Op: "get", Path: c.path(at, name)}).Data
		if len(damaged) == 1 && want != "new" {
			t.Errorf("FT1: after %s node %d has %q", name, at, want)
		}
		for n := 1; n <= size; n++ {
			c.awaitMembers(n, size)
			if a := user.must(t, call{Op: "get", Path: c.path(n, name)}); a.Data != want || a.Data == "" {
				t.Errorf("FT1: after %s node %d has %q, want %q", name, n, a.Data, want)
			}
		}
	}
}
