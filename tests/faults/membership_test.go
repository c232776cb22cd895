package faults

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

// Nodes join, leave and are replaced while they or their peers are killed and two mounts take
// writes. No write is lost (FT1), and the quorum makes progress (FT2).
func TestMembershipChangesUnderCrashes(t *testing.T) {
	c, rng := newSecure(t, noSettings), testenv.Rand(t)
	soon := func() time.Duration { return time.Duration(rng.IntN(600)) * time.Millisecond }
	// killed kills node n shortly after during starts, and restarts it after during returns.
	killed := func(n int, during func()) {
		t.Helper()
		c.killDuring(n, soon(), during)
		c.restart(n)
	}
	c.checkGrowth()
	for cycle := range *changeCount {
		log := fmt.Sprintf("log%04d", cycle)
		ledgers := []*ledger{c.startAppender(1, log), c.startAppender(2, log)}
		awaitProgress(t, "to start", ledgers)
		began := time.Now()
		step := func(what string) {
			t.Helper()
			awaitProgress(t, "to resume", ledgers)
			t.Logf("cycle %d: %s after %v", cycle, what, time.Since(began).Round(time.Millisecond))
		}

		c.Nodes = append(c.Nodes, c.join(0))
		victim := 3 + rng.IntN(2)
		killed(victim, func() { c.launch(4) })
		c.restart(4)
		c.awaitMembers(1, 4)
		step(fmt.Sprintf("node 4 joined while node %d crashed", victim))

		left := c.startLeave()
		killed(3, func() {})
		c.awaitLeave(left)
		c.awaitMembers(1, 3)
		step("node 4 left while node 3 crashed")

		c.kill(3)
		lost := c.Nodes[2:3]
		if _, err := c.Stop(lost); err != nil { // removes the stale mount
			t.Fatal(err)
		}
		if err := os.RemoveAll(lost[0].Config.Data); err != nil {
			t.Fatal(err)
		}
		c.Nodes[2] = c.join(ids.NodeID(3))
		killed(3, func() { c.launch(3) })
		c.awaitMembers(1, 3)
		step("the replacement for node 3 crashed while joining")
		c.checkGrowth()

		for _, l := range ledgers {
			l.finish()
		}
		first := ""
		for n := 1; n <= size; n++ {
			text := c.readFile(n, log)
			checkLedgers(t, n, text, ledgers)
			if n == 1 {
				first = text
			}
			if text != first {
				t.Errorf("FT1: nodes 1 and %d differ in %s", n, log)
			}
		}
		if t.Failed() {
			t.FailNow()
		}
	}
}

// killDuring calls during, and concurrently kills node n after a delay. The delay starts once the
// node is running, so during may be what starts it.
func (c *cluster) killDuring(n int, after time.Duration, during func()) {
	victim, done := c.selected([]int{n}), make(chan struct{})
	go func() {
		defer close(done)
		for pid := 0; pid == 0; pid, _ = control.Holder(victim[0].Config.Data) {
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(after)
		err := c.Kill(victim)
		for ; errors.Is(err, errs.Busy); err = c.Kill(victim) { // restarting; pid not known yet
			time.Sleep(5 * time.Millisecond)
		}
		if err != nil {
			c.t.Error(err)
		}
	}()
	during()
	<-done
}

// A node rejoins even though, while it was down, one node joined and another was replaced at a new
// address.
func TestRejoinAfterMembershipChange(t *testing.T) {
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
