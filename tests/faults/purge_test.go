package faults

import (
	"crypto/rand"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/leaf/ids"
	"dfs/internal/node"
	"dfs/tests/residue"
)

func (c *cluster) checkErased(secret string, nodes ...int) {
	c.t.Helper()
	for _, n := range nodes {
		if files := residue.Find(c.t, c.Nodes[n-1].Config.Data, secret); len(files) > 0 {
			c.t.Errorf("MT5: node %d has purged data in %v", n, files)
		}
	}
}

func (c *cluster) awaitErasure() {
	c.t.Helper()
	waitFor(c.t, "all nodes to erase the purged data", func() bool {
		time.Sleep(200 * time.Millisecond)
		return !strings.Contains(c.shell(`$0 purge --list $1`, binary, c.path(1)), "pending")
	})
}

// MT5: a node that is down during a purge erases the data on its return. So does a node that no
// longer has the shard, and one that received it along with other files, in several groups.
func TestHistoryPurge(t *testing.T) {
	c := newSecure(t, func(*node.Config) {})
	early, moved := rand.Text(), rand.Text()[:10]
	c.shell(`cd $0; mkdir keys stays; for i in $(seq 900); do echo $1; done >>key
		for i in $(seq 200); do printf $2 >keys/$i; echo stays $i >stays/$i; done; mkdir @snapshots/s; sync key`,
		c.path(1), early, moved)
	c.kill(3)
	c.awaitMembers(1, 2)
	if out := c.shell(`$0 purge --yes $1`, binary, c.path(2, "key")); !strings.Contains(out, "pending on node 3") {
		t.Errorf("the absent node is not named: %s", out)
	}
	c.checkErased(early, 1, 2)
	if len(residue.Find(t, c.Nodes[2].Config.Data, early)) == 0 {
		t.Fatal("the absent node never had the data")
	}
	c.restart(3)
	c.awaitErasure()
	c.checkErased(early, 3)

	c.grow()
	c.awaitLayout("shards on four nodes", 3, func(holders []ids.NodeID) bool { return len(holders) == 4 })
	c.shell(`$0 purge --yes --wait 0s $1`, binary, c.path(4, "keys"))
	c.kill(2)
	c.restart(2)
	c.awaitErasure()
	c.checkErased(moved, 1, 2, 3, 4)
	c.checkErased(early, 4)
	for n := 1; n <= 4; n++ {
		c.shell(`cd $0; [ "$(cat stays/* | sort)" = "$(seq -f 'stays %g' 200 | sort)" ]
			for f in key keys/1 keys/200; do [ -e @t=s/$f ]; if cat @t=s/$f; then exit 1; fi; done`, c.path(n))
	}

	// PG3: the secret is in a chunk, and is replaced just before the purge. The file keeps a name outside.
	striped := rand.Text()
	harmless := filepath.Join(t.TempDir(), "harmless")
	c.shell(`cd $0; mkdir images; head -c 10M /dev/urandom >$2
		{ cat $2; echo $1; cat $2; } | dd of=images/f bs=1M count=11 iflag=fullblock conv=fsync
		dd if=$2 of=images/f bs=1M seek=10 count=1 conv=notrunc,fsync; mv images/f moved; $3 purge --yes images`,
		c.path(1), striped, harmless, binary)
	c.awaitErasure()
	c.checkErased(striped, 1, 2, 3, 4)
	c.shell(`cat $0 $0 | head -c 11M | cmp - $1`, harmless, c.path(4, "moved"))
}

// MT5: a node that returns after the others have dropped the records it missed gets a state transfer,
// which leaves none of its old files behind.
func TestHistoryPurgeByStateTransfer(t *testing.T) {
	c, secret := newSecure(t, func(c *node.Config) { c.CatchUp = config.Duration(time.Second) }), rand.Text()
	c.shell(`cd $0; echo $1 >key; mkdir @snapshots/s; sync key`, c.path(1), secret)
	c.kill(3)
	c.awaitMembers(1, 2)
	// These records are large enough to be worth dropping.
	c.shell(`cd $0; mkdir missed-name $(od -vAn -tx1 -w64 -N32768 /dev/urandom | tr -d ' ')`, c.path(1))
	ask(c.cluster, control.SetRetention, keepAll(time.Second))
	c.shell(`$0 purge --yes $1`, binary, c.path(1, "key"))
	for n := 1; n <= 2; n++ {
		c.awaitDropped(n, "missed-name")
	}
	c.restart(3)
	c.checkTransferred(3)
	c.awaitErasure()
	c.checkErased(secret, 1, 2, 3)
	c.shell(`[ -e $0 ]; ! cat $0`, c.path(3, "@t=s", "key"))
}

// keepAll returns the request for a policy that keeps every moment for a time, and nothing older.
func keepAll(d time.Duration) control.RetentionRequest {
	return control.RetentionRequest{All: &d, Hourly: new(time.Duration), Daily: new(time.Duration)}
}
