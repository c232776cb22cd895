package faults

import (
	"fmt"
	"testing"
	"time"

	"dfs/internal/node"
	"dfs/tests/testenv"

	"golang.org/x/sys/unix"
)

// One trouble after the other, of all kinds, while programs write at every mount: nothing is lost or there twice (F1), and
// when it is over everybody goes on.
func TestTroubleUnderLoad(t *testing.T) {
	w := newNetwork(t, size)
	c, rng := startIn(t, w, func(*node.Config) {}), testenv.Rand(t)
	const log = "log"
	var ledgers []*ledger
	for n := 1; n <= size; n++ {
		ledgers = append(ledgers, c.keep(n, log))
	}
	progress(t, "to begin", ledgers)
	last := 0 // who was killed: its program has ended with its mount
	for range *troubleCount {
		order, d := perm(rng), time.Duration(100+rng.IntN(3000))*time.Millisecond
		a, b, e := order[0], order[1], order[2]
		stop := func(n int) { c.signal(n, unix.SIGSTOP) }
		goOn := func(n int) { c.signal(n, unix.SIGCONT) }
		kinds := []struct {
			name string
			make func()
		}{
			{"one is stopped", func() { stop(a); time.Sleep(d); goOn(a) }},
			{"two are stopped", func() {
				stop(a)
				time.Sleep(d / 2)
				stop(b)
				time.Sleep(d)
				goOn(a)
				time.Sleep(d / 4)
				goOn(b)
			}},
			{"one is cut off", func() { w.cut(a, order[1:]...); time.Sleep(d); w.heal() }},
			{"one is not heard by another", func() { w.lose(a, b); time.Sleep(d); w.heal() }},
			{"one is cut off again and again", func() {
				for range 10 {
					w.cut(a, order[1:]...)
					time.Sleep(d / 10)
					w.heal()
					time.Sleep(d / 20)
				}
			}},
			{"each is heard by one other", func() {
				w.lose(a, b)
				time.Sleep(d / 4)
				w.lose(b, e)
				w.lose(e, a)
				time.Sleep(d)
				w.heal()
			}},
			{"one gets another network card", func() {
				space := w.space(a)
				w.must("-n " + space + " link set eth0 down") // which takes the routes with it
				time.Sleep(d)
				w.must(fmt.Sprintf("-n %s link set eth0 address 02:00:00:%02x:00:%02x", space, rng.IntN(256), a))
				w.must("-n " + space + " link set eth0 up")
			}},
			{"one is cut off while another is stopped", func() {
				w.cut(a, order[1:]...)
				stop(b)
				time.Sleep(d)
				goOn(b)
				time.Sleep(d / 4)
				w.heal()
			}},
			{"one is killed", func() {
				if last != 0 {
					a = last // the others have programs that go on
				}
				last, ledgers[a-1].lived = a, false
				c.kill(a)
				time.Sleep(d)
				c.restart(a)
			}},
		}
		what := kinds[rng.IntN(len(kinds))]
		began := time.Now()
		what.make()
		ended := time.Now()
		var living []*ledger
		for _, l := range ledgers {
			if l.lived {
				living = append(living, l)
			}
		}
		progress(t, "to go on after this: "+what.name, living)
		t.Logf("%s: node %d, for %v; all go on %v after that", what.name, a, ended.Sub(began).Round(time.Millisecond), time.Since(ended).Round(time.Millisecond))
	}
	for _, l := range ledgers {
		if l.lived {
			l.finish()
		} else {
			l.end()
		}
	}
	first := c.text(1, log)
	for n := 1; n <= size; n++ {
		c.awaitMembers(n, size)
		text := c.text(n, log)
		if check(t, n, text, ledgers); text != first {
			t.Errorf("F1: nodes 1 and %d differ", n)
		}
	}
}
