package cluster

import (
	"encoding/json"
	"testing"

	"dfs/internal/cli/history"
)

// When shards move to new groups, each group stores an image at most once, a large file stays where it
// is, and dfs purge still knows the copies.
func TestGrowth(t *testing.T) {
	const mib = 1 << 20
	c := start(t, "--nodes", "4", "--replicas", "4", "--shards", "16")
	run(t, c.path(1), "sh", "-ec", `head -c 48M /dev/urandom >large; head -c 2M /dev/urandom >image
		for i in $(seq 30); do cp image vm$i; done; sync large image`)
	c.dfs("replicas", "3", "--yes", "--data", c.data(1))
	waitFor(t, "the split", func() bool {
		st := c.status(1)
		return st.Rebalancing == nil && len(st.Groups) > 2 && st.Groups[1].Shards < 16
	})

	var du []history.Space
	if err := json.Unmarshal([]byte(c.dfs("du", "-s", "--json", c.path(1))), &du); err != nil {
		t.Fatal(err)
	}
	if stored, groups := int(du[0].Live+du[0].History)/mib, len(c.status(1).Groups)-1; stored > 48+2*groups {
		t.Errorf("%d groups store %d MiB", groups, stored)
	}
	if copies := c.purge("--dry-run", c.path(2, "vm7")).Shared; len(copies) != 30 {
		t.Errorf("dfs purge knows %d of 30 copies", len(copies))
	}
	run(t, c.path(4), "sh", "-ec", `echo changed | dd of=vm1 conv=notrunc,fsync status=none; echo more >>large
		for i in $(seq 2 30); do cmp image vm$i; done; ! cmp -s image vm1`)
}
