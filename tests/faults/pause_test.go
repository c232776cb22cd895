package faults

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/host/config"
	"dfs/internal/node"
	"dfs/tests/testenv"

	"golang.org/x/sys/unix"
)

var devOptions = devcluster.Options{}

// perm returns the nodes in a random order.
func perm(rng *rand.Rand) []int {
	order := rng.Perm(size)
	for i := range order {
		order[i]++
	}
	return order
}

// failureTimeout is the nodes' default failure detection timeout.
const failureTimeout = 2 * time.Second

// FT3: after a SIGSTOP of any length, a node serves nothing stale, and its mount and open files
// still work.
func TestPausedNode(t *testing.T) {
	t.Parallel()
	c, rng := start(t, devcluster.Options{}), testenv.Rand(t)
	stops := []time.Duration{
		100 * time.Millisecond, 500 * time.Millisecond, 1400 * time.Millisecond, 1600 * time.Millisecond,
		1900 * time.Millisecond, 2100 * time.Millisecond, 2500 * time.Millisecond, 6 * time.Second,
	}
	if *longStop {
		stops = append(stops, 30*time.Second)
	}
	var reads, held [size + 1]*process
	for n := 1; n <= size; n++ {
		reads[n], held[n] = spawn(t, "calls"), spawn(t, "calls")
	}
	for i, d := range stops {
		order := perm(rng)
		victim, writer := order[0], order[1]
		name := fmt.Sprint("f", i)
		reads[writer].must(t, call{Op: "create", Path: c.path(writer, name)})
		reads[writer].must(t, call{Op: "put", Path: c.path(writer, name), Data: "before"})
		held[victim].must(t, call{Op: "hold", Path: c.path(victim, name)})
		held[victim].must(t, call{Op: "heldget", Path: c.path(victim, name)}) // warm the caches

		c.signal(victim, unix.SIGSTOP)
		began := time.Now()
		put := reads[writer].doAsync(call{Op: "put", Path: c.path(writer, name), Data: "during"})
		var early <-chan reply
		if d > failureTimeout {
			await(t, "FT2: put on a survivor", put)
			t.Logf("pause of %v: the survivors resumed after %v", d, time.Since(began))
			// Queue a read of the changed file before the node resumes.
			early = reads[victim].doAsync(call{Op: "get", Path: c.path(victim, name)})
		}
		time.Sleep(d - time.Since(began))
		c.signal(victim, unix.SIGCONT)
		if d <= failureTimeout {
			await(t, "put", put)
			early = reads[victim].doAsync(call{Op: "get", Path: c.path(victim, name)})
		}
		open := held[victim].doAsync(call{Op: "heldget", Path: c.path(victim, name)})
		for what, ch := range map[string]<-chan reply{"opened by name": early, "held open": open} {
			if got := await(t, "get after the pause", ch); got.Data != "during" {
				t.Errorf("FT3: after a pause of %v node %d reads %q from the file %s", d, victim, got.Data, what)
			}
		}
		c.awaitMembers(victim, size)
		held[victim].must(t, call{Op: "heldput", Path: c.path(victim, name), Data: "after!"})
		if got := reads[writer].must(t, call{Op: "get", Path: c.path(writer, name)}); got.Data != "after!" {
			t.Errorf("FT3: node %d wrote after a pause of %v, but node %d reads %q", victim, d, writer, got.Data)
		}
	}
}

// FT7: a paused node keeps its locks, since its applications cannot tell that it was paused. A
// killed node loses them.
func TestPausedNodeKeepsLocks(t *testing.T) {
	t.Parallel()
	c := start(t, devOptions)
	var held [size + 1]*process
	for n := 1; n <= size; n++ {
		held[n] = spawn(t, "calls")
	}
	held[1].must(t, call{Op: "create", Path: c.path(1, "f")})
	for n := 1; n <= size; n++ {
		held[n].must(t, call{Op: "hold", Path: c.path(n, "f")})
	}
	lock := func(n int) syscall.Errno { return held[n].do(call{Op: "heldlock", Path: c.path(n, "f")}).Errno }
	// Node 1 is the leader, so its successor has to preserve and release its locks.
	for _, victim := range []int{3, 1} {
		other := 2
		held[victim].must(t, call{Op: "heldlock", Path: c.path(victim, "f")})
		c.signal(victim, unix.SIGSTOP)
		c.awaitMembers(other, size-1)
		if got := lock(other); got != unix.EWOULDBLOCK {
			t.Errorf("FT7: taking the lock of paused node %d on node %d: %v, want EWOULDBLOCK", victim, other, got)
		}
		c.signal(victim, unix.SIGCONT)
		c.awaitMembers(other, size)
		if got := lock(other); got != unix.EWOULDBLOCK {
			t.Errorf("FT7: taking the lock of resumed node %d on node %d: %v, want EWOULDBLOCK", victim, other, got)
		}
		c.kill(victim)
		began := time.Now()
		waitFor(t, "the lock of a killed node to be free", func() bool { return lock(other) == 0 })
		if after := time.Since(began); after > 20*time.Second {
			t.Errorf("FT7: releasing the lock of killed node %d took %v", victim, after)
		}
		c.restart(victim)
		held[other].must(t, call{Op: "heldunlock", Path: c.path(other, "f")})
		held[victim] = spawn(t, "calls")
		held[victim].must(t, call{Op: "hold", Path: c.path(victim, "f")})
	}
}

// FT7: a node that closes its connections to unresponsive peers is not mistaken for dead, and keeps
// its locks.
func TestDisconnectedNodeKeepsLocks(t *testing.T) {
	t.Parallel()
	c := start(t, devOptions)
	const victim, other = 3, 2
	holder, taker := spawn(t, "calls"), spawn(t, "calls")
	holder.must(t, call{Op: "create", Path: c.path(victim, "f")})
	holder.must(t, call{Op: "hold", Path: c.path(victim, "f")})
	holder.must(t, call{Op: "heldlock", Path: c.path(victim, "f")})
	taker.must(t, call{Op: "hold", Path: c.path(other, "f")})
	stillHeld := func(when string) {
		t.Helper()
		if got := taker.do(call{Op: "heldlock", Path: c.path(other, "f")}).Errno; got != unix.EWOULDBLOCK {
			t.Errorf("FT7: taking the lock of live node %d on node %d %s: %v, want EWOULDBLOCK",
				victim, other, when, got)
		}
	}
	c.signal(1, unix.SIGSTOP)
	c.signal(other, unix.SIGSTOP)
	waitFor(t, "the connections to be closed", func() bool {
		s, err := control.GetStatus(t.Context(), c.Nodes[victim-1].Config.Data)
		return err == nil && !slices.ContainsFunc(s.Nodes, func(n control.Node) bool {
			return n.Connected && n.Node != victim
		})
	})
	c.signal(victim, unix.SIGSTOP) // otherwise it reconnects before the others exclude it
	c.signal(1, unix.SIGCONT)
	c.signal(other, unix.SIGCONT)
	c.awaitMembers(1, size-1)
	c.awaitMembers(other, size-1)
	stillHeld("while it is excluded")
	c.signal(victim, unix.SIGCONT)
	c.awaitMembers(other, size)
	stillHeld("after it rejoined")
}

// This test waits for the default lock_grace. Other tests shorten it.
func TestPausedLockHolderIsFenced(t *testing.T) {
	t.Parallel()
	c := start(t, devOptions)
	c.checkFencing(3, func() { c.signal(3, unix.SIGSTOP) }, func() { c.signal(3, unix.SIGCONT) })
}

func TestIsolatedLockHolderIsFenced(t *testing.T) {
	t.Parallel()
	w := newNetwork(t, size)
	c := startIn(t, w, func(c *node.Config) { c.LockGrace = config.Duration(5 * time.Second) })
	c.checkFencing(3, func() { w.isolate(3, 1, 2) }, w.heal)
}

// checkFencing silences victim until another node acquires its lock. The old holder does not know
// that the lock was revoked, so its descriptor must be fenced: writes during and after the outage
// have no effect. Reopening the file works.
func (c *cluster) checkFencing(victim int, silence, end func()) {
	t := c.t
	t.Helper()
	const other = 2
	loser, taker, reader := spawn(t, "calls"), spawn(t, "calls"), spawn(t, "calls")
	at, there := c.path(victim, "f"), c.path(other, "f")
	loser.must(t, call{Op: "create", Path: at})
	loser.must(t, call{Op: "hold", Path: at})
	loser.must(t, call{Op: "heldlock", Path: at})
	loser.must(t, call{Op: "heldput", Path: at, Data: "first"})
	taker.must(t, call{Op: "hold", Path: there})
	silence()
	during := loser.doAsync(call{Op: "heldput", Path: at, Data: "stale"})
	waitFor(t, "the lock to be revoked", func() bool { return taker.do(call{Op: "heldlock", Path: there}).ok() })
	taker.must(t, call{Op: "heldput", Path: there, Data: "taken"})
	end()
	<-during // may have succeeded before the node learned of the revocation
	waitFor(t, "the node to resume", func() bool { return reader.do(call{Op: "get", Path: at}).Data == "taken" })
	if loser.do(call{Op: "heldput", Path: at, Data: "stale"}).ok() {
		t.Error("FT7: write succeeded after the lock was revoked")
	}
	for n := 1; n <= size; n++ {
		if got := reader.must(t, call{Op: "get", Path: c.path(n, "f")}); got.Data != "taken" {
			t.Errorf("FT7: on node %d the file has %q, which was written without the lock", n, got.Data)
		}
	}
	if loser.do(call{Op: "heldlock", Path: at}).ok() {
		t.Error("FT7: lock granted on a fenced descriptor")
	}
}

// FT2: a node without a quorum still serves historical reads, but blocks writes.
func TestHistoricalReadWithoutQuorum(t *testing.T) {
	t.Parallel()
	c := start(t, devOptions)
	reader, writer := spawn(t, "calls"), spawn(t, "calls")
	reader.must(t, call{Op: "create", Path: c.path(1, "f")})
	reader.must(t, call{Op: "put", Path: c.path(1, "f"), Data: "text"})
	past := call{Op: "get", Path: c.path(1, fmt.Sprintf("@t=%.6f/f", float64(time.Now().UnixMicro())/1e6))}
	before := reader.must(t, past)
	c.kill(2, 3)
	made := writer.doAsync(call{Op: "create", Path: c.path(1, "g")})
	select {
	case a := <-made:
		t.Fatalf("FT2: node 1 returned %+v without a quorum", a)
	case <-time.After(2 * failureTimeout): // its read lease has expired by now
	}
	if after := await(t, "historical read", reader.doAsync(past)); after.Data != before.Data || before.Data == "" {
		t.Errorf("FT2: historical read returned %q with a quorum and %q without", before.Data, after.Data)
	}
	c.restart(2, 3)
	await(t, "blocked create", made)
}
