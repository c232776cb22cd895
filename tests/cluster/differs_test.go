package cluster

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// deleteName removes a directory entry from the index of a stopped replica. All checksums stay valid.
func deleteName(t *testing.T, replica, name string) {
	kv, err := index.OpenPebble(filepath.Join(replica, "index"), index.PebbleConfig{})
	check(t, err)
	x := index.New(kv, index.Config{})
	tx, found := x.Begin(), false
	w := tx.Writer(ids.Namespace, x.Newest(ids.Namespace))
	x.At(ids.Namespace, hlc.Latest).Scan(nil, nil, func(key, _ []byte) bool {
		if strings.HasSuffix(string(key), name) {
			w.Delete(key)
			found = true
		}
		return true
	})
	check(t, errors.Join(tx.Commit(), x.Flush(), x.Close()))
	if !found {
		t.Fatalf("the index of %s does not have %s", replica, name)
	}
}

// dfs scrub finds a replica that has the right log but the wrong state. The status names it, and it is
// rebuilt.
func TestReplicaThatDiffers(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			c := start(t, "--nodes", fmt.Sprint(nodes))
			var g control.Group
			whole := func() bool {
				st := c.status(1)
				if len(st.Groups) == 0 {
					return false
				}
				g = st.Groups[max(0, slices.IndexFunc(st.Groups, func(g control.Group) bool { return g.Namespace }))]
				return st.Rebalancing == nil && len(g.Members) == 3
			}
			c.poll("the layout to settle", whole)
			c.write(1, "victim", "text")
			good, bad := int(g.Members[0]), int(g.Members[2])
			replica := c.replica(bad, g.Group)
			c.read(bad, "victim")
			c.dfs("dev", "stop", c.dir) // flushes the indexes
			deleteName(t, replica, "victim")
			c.dfs("dev", "start", c.dir)
			c.poll("all replicas to return", whole)

			c.poll("scrub to name the replica", func() bool { // it skips one that has not rejoined yet
				out, err := runDFS("scrub", "--data", c.data(good))
				t.Logf("scrub: %v\n%s", err, out)
				return err != nil && strings.Contains(out, fmt.Sprintf("group %d: DIFFERENT on node %d", g.Group, bad))
			})
			c.poll("the status to say that the replica was rebuilt", func() bool {
				out, _ := runDFS("status", "--data", c.data(good))
				return strings.Contains(out, fmt.Sprintf("node %d differed from group %d", bad, g.Group))
			})
			c.poll("scrub to succeed", func() bool { _, err := runDFS("scrub", "--data", c.data(bad)); return err == nil })
			c.poll("the file to be back", func() bool {
				out, _ := exec.Command("cat", c.path(bad, "victim")).Output() // fails until the mount is back
				return string(out) == "text"
			})
		})
	}
}
