package sim

import (
	"testing"
	"time"

	"dfs/internal/ids"
	"dfs/namespace"
)

// W9: a process that does nothing, because a system call does not return, still has its links made again. The others go on without it.
func TestStuckNode(t *testing.T) {
	for seed := range uint64(20) { // it matters who is faster: the view, or the link
		stick(t, 1+100*seed)
	}
}

func stick(t *testing.T, seed uint64) {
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
	w.finish("view")
	stuck, good := w.machines[seed%3], w.machines[(seed+1)%3]
	stuck.paused = w.now() + time.Hour
	done := false
	op := namespace.Create{Parent: ids.RootIno, Name: "file", Mode: 0o100644}.Encode()
	newClient(good, 99).send(ids.Namespace, op, nil, func() { done = true }, nil)
	if !w.runUntil(w.now()+2*suspectAfter, func() bool { return done }) {
		t.Fatalf("seed %d: node %d waits for node %d, which does nothing", w.seed, good.id, stuck.id)
	}
	stuck.paused = 0
	stuck.stepBy(w.now())
	w.finish("return of the node")
}
