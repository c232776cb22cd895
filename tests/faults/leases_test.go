package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/tests/testenv"
)

// The mounts of TestDirectoryLeases: five nodes, and two clients.
const leaseNodes, firstClient, secondClient = 5, 6, 7

func TestDirectoryLeases(t *testing.T) {
	c := startWithClients(t, leaseNodes, 2)
	c.awaitAllReplicas()
	run := func(name string, test func(*cluster)) {
		t.Run(name, func(t *testing.T) { test(&cluster{t: t, Cluster: c.Cluster, program: c.program}) })
	}
	run("walks are cheap", (*cluster).checkWalksAreCheap)
	run("changes are seen", (*cluster).checkChangesAreSeen)
	run("history is current", (*cluster).checkHistoryIsCurrent)
	run("holders fail", (*cluster).checkFailingHolders) // last, because it gets the clients banned
}

func (c *cluster) awaitAllReplicas() {
	c.awaitLayout("all nodes to have data", 3, func(holders []ids.NodeID) bool { return len(holders) == leaseNodes })
}

func (c *cluster) leases(n int) control.Leases {
	return must(control.GetStatus(c.t.Context(), c.All()[n-1].Config.Data))(c.t).Leases
}

// awaitLease returns a new directory on which a mount has a lease. That takes a minute if the machine has stalled during
// a recall, and the mount is banned.
func (c *cluster) awaitLease(n int) (dir string) {
	dir = filepath.Base(must(os.MkdirTemp(c.path(n), "leased"))(c.t))
	for began := time.Now(); time.Since(began) < 2*namespace.LeaseBan; time.Sleep(10 * time.Millisecond) {
		const calls = 100
		before := c.leases(n).Requests
		c.shell(`cd "$0"; stat $(yes . | head -n "$1")`, c.path(n, dir), fmt.Sprint(calls))
		if c.leases(n).Requests-before < calls {
			return dir
		}
	}
	c.t.Fatalf("mount %d gets no lease", n)
	return ""
}

// requestsPerSecond bounds what a mount in use sends whatever it does: renewals, access times and waivers of orphans.
const requestsPerSecond = 8

// cost returns how many requests a mount sends for a script, apart from those that time alone causes.
func (c *cluster) cost(n int, script string, args ...string) int {
	before, began := c.leases(n).Requests, time.Now()
	c.shell(script, args...)
	sent, took := int(c.leases(n).Requests-before), time.Since(began)
	c.t.Logf("%d requests in %v: %s", sent, took.Round(time.Millisecond), script)
	return sent - int(took.Seconds()*requestsPerSecond)
}

// checkWalksAreCheap counts the requests for 1,000 files. A mount gives up waiting for a lease when the machine stalls
// for half a second, so each count is the lowest of up to three trees.
func (c *cluster) checkWalksAreCheap() {
	for i, w := range []struct {
		writer        int
		write, script string
		limit         int
	}{
		{1, `for f in $(seq 1000); do echo x > f$f; done`, `ls -l`, 50},
		// The writer may still have the exclusive lease on .git. Its recall adds about 12 requests to the 40 of the walk.
		{1, `for d in $(seq 50); do mkdir d$d; for f in $(seq 20); do echo x > d$d/f$f; done; done
			touch -d yesterday */*; git init -q; git add .`, `git --no-optional-locks status`, 70},
		{1, `for f in $(seq 1000); do echo x > f$f; done`, `cat *`, 100},
		{1, `for d in $(seq 20); do mkdir d$d; for f in $(seq 50); do echo x > d$d/f$f; done; done`, `grep -r x`, 100},
		// Reports of closes follow. A program for each file rules out a burst, whose queue would be sent during the count.
		{firstClient, `for f in $(seq 200); do echo x | tee f$f; done; stat f?`, `stat *`, 10},
	} {
		for tree := 0; ; tree++ {
			c.awaitLease(firstClient)
			dir := fmt.Sprint("walk", i, "-", tree)
			c.shell(`mkdir "$0"; cd "$0"; `+w.write, c.path(w.writer, dir))
			if n := c.cost(firstClient, `cd "$0"; `+w.script, c.path(firstClient, dir)); n < w.limit {
				break
			} else if tree == 2 {
				c.t.Fatalf("%s takes %d requests, want fewer than %d", w.script, n, w.limit)
			}
		}
	}
}

// checkChangesAreSeen makes each kind of change while a client and its kernel cache all that it affects (FT3).
func (c *cluster) checkChangesAreSeen() {
	const look = `cd "$0"; find . -printf '%p %i %m %n %s %T@ %C@ %l\n'; cat sub/f 2>&1 || true`
	changes := []string{
		`echo new > sub/new`, `rm sub/f`, `mv sub/f sub/g`, `mv sub renamed`, `rmdir empty`, `ln sub/f link`,
		`chmod 600 sub/f`, `chmod 700 sub`, `echo more >> sub/f`, `echo new > sub/f`, `truncate -s 1 sub/f`,
		`touch -c -h -d yesterday sub/f`, `fallocate -l 9000 sub/f`, `echo more >> sub/moved`, `chmod 600 sub/moved`,
		`cp sub/moved sub/f`, `"$1" restore --at "$2" .`,
	}
	for i := range changes {
		c.shell(`mkdir -p "$0"/sub "$0"/empty "$0"/tmp; cd "$0"; echo old > sub/f; echo moved > tmp/f; mv tmp/f sub/moved`,
			c.path(1, "seen", fmt.Sprint(i)))
	}
	c.awaitLease(firstClient)
	recalled := c.leases(firstClient).Recalls
	earlier := time.Now().UTC().Format(time.RFC3339Nano)
	c.shell(`cd "$0"; echo later > sub/f; mv sub/moved empty; mv empty sub`, c.path(1, "seen", fmt.Sprint(len(changes)-1)))
	for i, change := range changes {
		dir, writer := filepath.Join("seen", fmt.Sprint(i)), []int{1, 2, 3, 4, 5, secondClient}[i%6]
		c.shell(`cd "$0"; for i in $(seq 10); do find . -ls; done`, c.path(firstClient, dir))
		before := c.shell(look, c.path(firstClient, dir))
		c.shell(`cd "$0"; `+change, c.path(writer, dir), c.program, earlier)
		got, want := c.shell(look, c.path(firstClient, dir)), c.shell(look, c.path(writer, dir))
		if got != want || got == before {
			c.t.Errorf("after %s on mount %d, the client sees\n%s\nwant\n%s", change, writer, got, want)
		}
	}
	if recalls := c.leases(firstClient).Recalls - recalled; recalls == 0 {
		c.t.Error("the client had no lease")
	} else {
		c.t.Logf("%d recalls for %d changes", recalls, len(changes))
	}
}

// checkHistoryIsCurrent changes what history depends on, while a client walks paths there without asking a node.
func (c *cluster) checkHistoryIsCurrent() {
	c.awaitLease(firstClient)
	c.shell(`mkdir -p "$0"/a/b/c; cd "$0"; echo x > a/b/c/f; mkdir @snapshots/first; cd "$1"
		for i in $(seq 10); do stat . @snapshots; done
		mkdir "$0"/@snapshots/second
		test "$(stat -c %y @snapshots)" = "$(stat -c %y "$0"/@snapshots)"`, c.path(1, "past"), c.path(firstClient, "past"))
	if os.Geteuid() != 0 {
		return // the rest needs a second user
	}
	c.shell(`cd "$1"/@snapshots/first/a/b
		look() { setpriv --reuid 1000 --regid 1000 --clear-groups stat c/f; }
		for i in $(seq 20); do look; done
		chmod 700 "$0"/a
		if look; then exit 1; fi`, c.path(1, "past"), c.path(firstClient, "past"))
}

// checkFailingHolders checks histories in which the mounts mostly read, so that they hold leases, while a holder is
// stopped or killed (FT4).
func (c *cluster) checkFailingHolders() {
	rng := testenv.Rand(c.t)
	c.checkGrowth()
	for i, victim := range []int{firstClient, secondClient} {
		c.checkHistory(i, len(c.All()), rng, func(h *history) string {
			for range 3 {
				h.readsOnly.Store(true)
				time.Sleep(namespace.LeaseTerm) // a contended directory gets no lease at first
				h.readsOnly.Store(false)
				time.Sleep(50 * time.Millisecond)
			}
			h.readsOnly.Store(true)
			h.paused.Store(true)
			leased := c.awaitLease(victim)
			h.paused.Store(false)
			if victim == firstClient {
				c.signal(victim, unix.SIGSTOP)
				defer c.signal(victim, unix.SIGCONT)
			} else {
				h.serving[victim].Store(false)
				c.kill(victim)
				defer c.restart(victim)
			}
			h.readsOnly.Store(false)
			c.shell(`touch "$0"`, c.path(1, leased))
			return fmt.Sprintf("mount %d failed with leases", victim)
		})
		c.checkGrowth()
	}
	revocations := uint64(0)
	for n := range len(c.All()) {
		revocations += c.leases(n + 1).Revocations
	}
	if revocations == 0 {
		c.t.Error("no lease was revoked")
	}
}
