package faults

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/tests/testenv"
)

// Nodes come, leave and are replaced while others, or they themselves, are killed, and all the while programs write at two
// mounts: nothing is lost (F1), and whoever is a majority goes on (F2).
func TestComeAndGo(t *testing.T) {
	c, rng := newSecure(t, noSettings), testenv.Rand(t)
	soon := func() time.Duration { return time.Duration(rng.IntN(600)) * time.Millisecond }
	// killed has a node die a moment after something began, and brings it back when that is done.
	killed := func(n int, during func()) {
		t.Helper()
		c.killDuring(n, soon(), during)
		c.restart(n)
	}
	for cycle := range *changeCount {
		log := fmt.Sprintf("log%04d", cycle)
		ledgers := []*ledger{c.keep(1, log), c.keep(2, log)}
		progress(t, "to begin", ledgers)
		began := time.Now()
		step := func(what string) {
			t.Helper()
			progress(t, "to go on", ledgers)
			t.Logf("cycle %d: %s after %v", cycle, what, time.Since(began).Round(time.Millisecond))
		}

		c.Nodes = append(c.Nodes, c.join(0))
		victim := 3 + rng.IntN(2)
		killed(victim, func() { c.begin(4) })
		c.restart(4)
		c.awaitMembers(1, 4)
		step(fmt.Sprintf("node 4 came while node %d died", victim))

		left := c.leaving()
		killed(3, func() {})
		c.left(left)
		c.awaitMembers(1, 3)
		step("it left while node 3 died")

		c.kill(3)
		lost := c.Nodes[2:3]
		if _, err := c.Stop(lost); err != nil { // the mount is left
			t.Fatal(err)
		}
		if err := os.RemoveAll(lost[0].Config.Data); err != nil {
			t.Fatal(err)
		}
		c.Nodes[2] = c.join(ids.NodeID(3))
		killed(3, func() { c.begin(3) })
		c.awaitMembers(1, 3)
		step("another node 3 came, and died on the way")

		for _, l := range ledgers {
			l.finish()
		}
		first := ""
		for n := 1; n <= size; n++ {
			text := c.text(n, log)
			if check(t, n, text, ledgers); n == 1 {
				first = text
			}
			if text != first {
				t.Errorf("F1: nodes 1 and %d differ in %s", n, log)
			}
		}
		if t.Failed() {
			t.FailNow()
		}
	}
}

// killDuring has a node die so long after something began, or after it was started by that.
func (c *cluster) killDuring(n int, after time.Duration, during func()) {
	victim, done := c.selected([]int{n}), make(chan struct{})
	go func() {
		defer close(done)
		for pid := 0; pid == 0; pid, _ = control.Holder(victim[0].Config.Data) {
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(after)
		err := c.Kill(victim)
		for ; errors.Is(err, errs.Busy); err = c.Kill(victim) { // it is just starting anew, and nobody knows its process
			time.Sleep(5 * time.Millisecond)
		}
		if err != nil {
			c.t.Error(err)
		}
	}()
	during()
	<-done
}

// A node that was away while others came, and one was replaced at another address, finds them when it is back.
func TestReturnToOthers(t *testing.T) {
	c := newSecure(t, noSettings)
	c.grow()
	c.kill(2)
	c.Nodes = append(c.Nodes, c.join(0))
	c.restart(5)
	c.kill(3)
	if _, err := c.Stop(c.Nodes[2:3]); err != nil {
		t.Fatal(err)
	}
	c.Nodes[2] = c.join(3)
	c.restart(3)
	c.awaitMembers(1, 4)
	c.restart(2)
	c.awaitMembers(1, 5)
}
