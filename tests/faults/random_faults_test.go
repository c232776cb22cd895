package faults

import (
	"fmt"
	"testing"
	"time"

	"dfs/internal/node"
	"dfs/tests/testenv"

	"golang.org/x/sys/unix"
)

// A sequence of random faults hits the cluster while every mount takes writes. No write is lost or
// duplicated (FT1), and the writers resume after each fault.
func TestRandomFaultsUnderLoad(t *testing.T) {
	w := newNetwork(t, size)
	c, rng := startIn(t, w, func(*node.Config) {}), testenv.Rand(t)
	const log = "log"
	var ledgers []*ledger
	for n := 1; n <= size; n++ {
		ledgers = append(ledgers, c.startAppender(n, log))
	}
	awaitProgress(t, "to start", ledgers)
	last := 0 // the killed node, if any; its writer died with its mount
	c.checkGrowth()
	for range *faultCount {
		order, d := perm(rng), time.Duration(100+rng.IntN(3000))*time.Millisecond
		a, b, e := order[0], order[1], order[2]
		pause := func(n int) { c.signal(n, unix.SIGSTOP) }
		resume := func(n int) { c.signal(n, unix.SIGCONT) }
		kinds := []struct {
			name string
			make func()
		}{
			{"pause one node", func() { pause(a); time.Sleep(d); resume(a) }},
			{"pause two nodes", func() {
				pause(a)
				time.Sleep(d / 2)
				pause(b)
				time.Sleep(d)
				resume(a)
				time.Sleep(d / 4)
				resume(b)
			}},
			{"isolate one node", func() { w.isolate(a, order[1:]...); time.Sleep(d); w.heal() }},
			{"one-way packet loss", func() { w.drop(a, b); time.Sleep(d); w.heal() }},
			{"flapping partition", func() {
				for range 10 {
					w.isolate(a, order[1:]...)
					time.Sleep(d / 10)
					w.heal()
					time.Sleep(d / 20)
				}
			}},
			{"one-way ring", func() {
				w.drop(a, b)
				time.Sleep(d / 4)
				w.drop(b, e)
				w.drop(e, a)
				time.Sleep(d)
				w.heal()
			}},
			{"change a MAC address", func() {
				space := w.netns(a)
				w.must("-n " + space + " link set eth0 down") // also removes the routes
				time.Sleep(d)
				w.must(fmt.Sprintf("-n %s link set eth0 address 02:00:00:%02x:00:%02x", space, rng.IntN(256), a))
				w.must("-n " + space + " link set eth0 up")
			}},
			{"isolate one node and pause another", func() {
				w.isolate(a, order[1:]...)
				pause(b)
				time.Sleep(d)
				resume(b)
				time.Sleep(d / 4)
				w.heal()
			}},
			{"kill one node", func() {
				if last != 0 {
					a = last // keep the other writers alive
				}
				last, ledgers[a-1].survived = a, false
				c.kill(a)
				time.Sleep(d)
				c.restart(a)
			}},
		}
		fault := kinds[rng.IntN(len(kinds))]
		began := time.Now()
		fault.make()
		ended := time.Now()
		var survivors []*ledger
		for _, l := range ledgers {
			if l.survived {
				survivors = append(survivors, l)
			}
		}
		awaitProgress(t, "to resume after fault: "+fault.name, survivors)
		t.Logf("%s: node %d, for %v; writers resumed %v later",
			fault.name, a, ended.Sub(began).Round(time.Millisecond), time.Since(ended).Round(time.Millisecond))
		c.checkGrowth()
	}
	for _, l := range ledgers {
		if l.survived {
			l.finish()
		} else {
			l.kill()
		}
	}
	first := c.readFile(1, log)
	for n := 1; n <= size; n++ {
		c.awaitMembers(n, size)
		text := c.readFile(n, log)
		checkLedgers(t, n, text, ledgers)
		if text != first {
			t.Errorf("FT1: nodes 1 and %d differ", n)
		}
	}
}
