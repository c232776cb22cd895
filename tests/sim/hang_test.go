package sim

import (
	"testing"
	"time"

	"dfs/internal/ids"
	"dfs/namespace"
)

// W9: a disk that hangs says nothing, and its node lives. The others wait for it for a while, and then go on without it until it is back.
func TestDiskHangs(t *testing.T) {
	const seeds = 20 // in some of which all are linked before two of them begin a view
	for _, c := range []struct {
		when  string
		begin func(w *world, bad *machine)
	}{
		{"in a view", func(*world, *machine) {}},
		{"between views", func(w *world, bad *machine) { // it has lost what it did not make durable, and gets that again
			for _, m := range w.machines {
				m.crash(m == bad)
			}
			for _, m := range w.machines {
				m.start()
			}
		}},
	} {
		t.Run(c.when, func(t *testing.T) {
			for seed := range uint64(seeds) {
				hang(t, 1+100*seed, c.begin)
			}
		})
	}
}

func hang(t *testing.T, seed uint64, begin func(w *world, bad *machine)) {
	defer func() {
		if f, ok := recover().(failure); ok {
			t.Fatal(f.text)
		}
	}()
	w := quietWorld(seed)
	for _, m := range w.machines {
		m.start()
	}
	w.quiet = true
	bad, good := w.machines[2], w.machines[0]
	do := func(what string, fn func(c *client)) {
		t.Helper()
		fn(newClient(good, 99))
		if !w.runUntil(w.now()+patience, func() bool { return len(good.waiting) == 0 }) {
			t.Fatalf("seed %d: %s waits for the disk of node %d, which hangs", w.seed, what, bad.id)
		}
	}
	create := func(c *client) {
		c.submit(ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "file", Mode: 0o100644}.Encode(), nil, true)
	}
	do("the first operation", create)
	w.finish("view")
	bad.hangs = w.now() + time.Hour
	do("an operation", create)
	begin(w, bad)
	do("the next operation", create)
	do("a sync", (*client).sync)
	bad.hangs = 0
	w.finish("return of the node whose disk hung")
}
