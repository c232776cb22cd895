package faults

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"dfs/internal/control"
	"dfs/internal/devcluster"
	"dfs/internal/node"
	"dfs/internal/node/config"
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

// suspicion is the silence after which a node is taken to be gone, as the nodes have it by default.
const suspicion = 2 * time.Second

// A node is stopped for any time and goes on: it serves nothing stale, its mount and the files open there go on (F3).
func TestStoppedNode(t *testing.T) {
	t.Parallel()
	// The files stay open, so only in strict mode others see a write when it has returned.
	c, rng := start(t, devcluster.Options{Consistency: config.Strict}), testenv.Rand(t)
	stops := []time.Duration{100 * time.Millisecond, 500 * time.Millisecond, 1400 * time.Millisecond, 1600 * time.Millisecond,
		1900 * time.Millisecond, 2100 * time.Millisecond, 2500 * time.Millisecond, 6 * time.Second}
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
		held[victim].must(t, call{Op: "heldget", Path: c.path(victim, name)}) // whatever is kept here is kept now

		c.signal(victim, unix.SIGSTOP)
		began := time.Now()
		put := reads[writer].later(call{Op: "put", Path: c.path(writer, name), Data: "during"})
		var early <-chan answer
		if d > suspicion {
			await(t, "F2: put on a survivor", put)
			t.Logf("stop of %v: the others went on after %v", d, time.Since(began))
			// Asked before it goes on, of a file that was changed already.
			early = reads[victim].later(call{Op: "get", Path: c.path(victim, name)})
		}
		time.Sleep(d - time.Since(began))
		c.signal(victim, unix.SIGCONT)
		if d <= suspicion {
			await(t, "put", put)
			early = reads[victim].later(call{Op: "get", Path: c.path(victim, name)})
		}
		open := held[victim].later(call{Op: "heldget", Path: c.path(victim, name)})
		for what, ch := range map[string]<-chan answer{"by its name": early, "held open": open} {
			if got := await(t, "get after the stop", ch); got.Data != "during" {
				t.Errorf("F3: after a stop of %v node %d reads %q of the file %s", d, victim, got.Data, what)
			}
		}
		c.awaitMembers(victim, size)
		held[victim].must(t, call{Op: "heldput", Path: c.path(victim, name), Data: "after!"})
		if got := reads[writer].must(t, call{Op: "get", Path: c.path(writer, name)}); got.Data != "after!" {
			t.Errorf("F3: node %d wrote after its stop of %v, node %d reads %q", victim, d, writer, got.Data)
		}
	}
}

// A node that is stopped has its locks when it goes on: its programs do not know that they hung. One that is killed has none.
func TestLocksOfASilentNode(t *testing.T) {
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
	// The first node leads, so it is others who must keep its locks, and release them.
	for _, victim := range []int{3, 1} {
		other := 2
		held[victim].must(t, call{Op: "heldlock", Path: c.path(victim, "f")})
		c.signal(victim, unix.SIGSTOP)
		c.awaitMembers(other, size-1)
		if got := lock(other); got != unix.EWOULDBLOCK {
			t.Errorf("F7: a lock of node %d, which is silent, on node %d: %v", victim, other, got)
		}
		c.signal(victim, unix.SIGCONT)
		c.awaitMembers(other, size)
		if got := lock(other); got != unix.EWOULDBLOCK {
			t.Errorf("F7: a lock of node %d, which was silent, on node %d: %v", victim, other, got)
		}
		c.kill(victim)
		began := time.Now()
		waitFor(t, "the lock of a killed node to be free", func() bool { return lock(other) == 0 })
		if after := time.Since(began); after > 20*time.Second {
			t.Errorf("F7: the lock of node %d, which was killed, was free only after %v", victim, after)
		}
		c.restart(victim)
		held[other].must(t, call{Op: "heldunlock", Path: c.path(other, "f")})
		held[victim] = spawn(t, "calls")
		held[victim].must(t, call{Op: "hold", Path: c.path(victim, "f")})
	}
}

// A node that hears nothing from the others gives up its connections to them, and lives: it has its locks when it is back (F7).
func TestLocksOfWhoGaveUpTheOthers(t *testing.T) {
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
			t.Errorf("F7: the lock of node %d, which lives, on node %d %s: %v", victim, other, when, got)
		}
	}
	c.signal(1, unix.SIGSTOP)
	c.signal(other, unix.SIGSTOP)
	waitFor(t, "the connections to be given up", func() bool {
		s, err := control.GetStatus(t.Context(), c.Nodes[victim-1].Config.Data)
		return err == nil && !slices.ContainsFunc(s.Nodes, func(n control.Node) bool { return n.Connected && n.Node != victim })
	})
	c.signal(victim, unix.SIGSTOP) // or it would be back before the others have missed it
	c.signal(1, unix.SIGCONT)
	c.signal(other, unix.SIGCONT)
	c.awaitMembers(1, size-1)
	c.awaitMembers(other, size-1)
	stillHeld("without it")
	c.signal(victim, unix.SIGCONT)
	c.awaitMembers(other, size)
	stillHeld("when it is back")
}

func TestLockTakenFromAHangingNode(t *testing.T) {
	t.Parallel()
	c := start(t, devOptions)
	c.takeLock(3, func() { c.signal(3, unix.SIGSTOP) }, func() { c.signal(3, unix.SIGCONT) })
}

func TestLockTakenFromANodeThatIsCutOff(t *testing.T) {
	t.Parallel()
	w := newNetwork(t, size)
	c := startIn(t, w, func(*node.Config) {})
	c.takeLock(3, func() { w.cut(3, 1, 2) }, w.heal)
}

// takeLock has a node silent for so long that another one takes a lock from it. What its program wrote meanwhile, and writes afterwards, harms
// nobody: the program does not know that it has lost the lock, so the file that it has open is dead. Whoever opens it anew goes on.
func (c *cluster) takeLock(victim int, silence, end func()) {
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
	during := loser.later(call{Op: "heldput", Path: at, Data: "stale"})
	waitFor(t, "the lock of a silent node", func() bool { return taker.do(call{Op: "heldlock", Path: there}).ok() })
	taker.must(t, call{Op: "heldput", Path: there, Data: "taken"})
	end()
	<-during // it may have been answered before the node knew
	waitFor(t, "the node to go on", func() bool { return reader.do(call{Op: "get", Path: at}).Data == "taken" })
	if loser.do(call{Op: "heldput", Path: at, Data: "stale"}).ok() {
		t.Error("F7: who has lost a lock goes on writing to the file")
	}
	for n := 1; n <= size; n++ {
		if got := reader.must(t, call{Op: "get", Path: c.path(n, "f")}); got.Data != "taken" {
			t.Errorf("F7: on node %d the file has %q, which was written without the lock", n, got.Data)
		}
	}
	if loser.do(call{Op: "heldlock", Path: at}).ok() {
		t.Error("F7: the lock is given through a file that is dead")
	}
}

// F2: who is left alone shows the past as before, and changes nothing.
func TestPastWithoutMajority(t *testing.T) {
	t.Parallel()
	c := start(t, devOptions)
	reader, writer := spawn(t, "calls"), spawn(t, "calls")
	reader.must(t, call{Op: "create", Path: c.path(1, "f")})
	reader.must(t, call{Op: "put", Path: c.path(1, "f"), Data: "text"})
	past := call{Op: "get", Path: c.path(1, fmt.Sprintf("@t=%.6f/f", float64(time.Now().UnixMicro())/1e6))}
	before := reader.must(t, past)
	c.kill(2, 3)
	made := writer.later(call{Op: "create", Path: c.path(1, "g")})
	select {
	case a := <-made:
		t.Fatalf("F2: node 1 answers %+v without the others", a)
	case <-time.After(2 * suspicion): // and it may not show the present any more
	}
	if after := await(t, "reading the past", reader.later(past)); after.Data != before.Data || before.Data == "" {
		t.Errorf("F2: the past was %q, and without the others it is %q", before.Data, after.Data)
	}
	c.restart(2, 3)
	await(t, "the end of a call", made)
}
