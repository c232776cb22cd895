package sim

import (
	"flag"
	"runtime"
	"testing"
	"time"

	"dfs/internal/fabric/sim"
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/views"
)

var membersFlag = flag.Int("members", 24, "number of members in TestLargeView")

// largeWorld returns a running world without faults or clients, with one view of the given size.
func largeWorld(members, ringBytes int) *world {
	w := quietWorld(1)
	w.quiet, w.ringBytes, w.delays.link, w.nodes, w.machines = true, ringBytes, 50*time.Microsecond, nil, nil
	w.net = sim.New(sim.Config{Seed: 1})
	for i := range members {
		w.nodes = append(w.nodes, views.Peer{Node: ids.NodeID(i + 1)})
	}
	for _, p := range w.nodes {
		w.machines = append(w.machines, &machine{
			w: w, id: p.Node, disk: nvmtest.NewCrashableDir(), kv: index.NewMem(), checkpoint: index.NewMem(),
			nodes: w.nodes,
		})
	}
	return w
}

// totalRingBytes returns the total size of the members' rings.
func (w *world) totalRingBytes() (total int) {
	for _, m := range w.machines {
		total += m.node.StatusNow().Order.RingBytes
	}
	return total
}

// sendLargest submits an operation that takes nearly a quarter of a full ring.
func (w *world) sendLargest(m *machine) {
	c := newClient(m, 1)
	op := contents.Append{Ino: c.own}.Encode()
	c.send(ids.ShardOf(c.own, dataShards), op, make([]byte, w.ringBytes/4-1024), nil, nil)
}

// G16, W14: a large view has small rings, is quiet when idle, and survives the loss of a member.
// The test prints the cost of each phase per node, including that of the simulator.
func TestLargeView(t *testing.T) {
	w := largeWorld(*membersFlag, 256<<10)
	n := len(w.machines)
	measure := func(what string, fn func()) {
		began, virtual, steps := time.Now(), w.now(), w.count.steps
		var sent uint64
		if w.machines[0].up() {
			sent = w.machines[0].fab.Stats().Sent
		}
		fn()
		t.Logf("%-24s %8v of virtual time; per node: %8v of CPU, %6d steps, %6d KiB sent", what,
			(w.now() - virtual).Round(time.Millisecond), (time.Since(began) / time.Duration(n)).Round(time.Microsecond),
			(w.count.steps-steps)/n, (w.machines[0].fab.Stats().Sent-sent)>>10)
	}
	awaitView := func(members int) {
		before := w.changes.newest.ID
		if !w.runUntil(w.now()+livenessTimeout, func() bool {
			v := w.changes.newest
			return v.ID > before && len(v.Members) == members && w.machines[0].node.ReadLeaseRemaining() > 0 &&
				w.machines[0].ringView == v.ID
		}) {
			w.fail("W9: no view of %d members", members)
		}
	}
	w.check(t, func() {
		measure("simultaneous start", func() {
			for _, m := range w.machines {
				m.start()
			}
			awaitView(n)
		})
		w.runUntil(w.now()+2*heartbeat, nil)
		measure("20 idle heartbeats", w.checkIdle)
		measure("a member crashes", func() { w.machines[n-1].crash(false); awaitView(n - 1) })
		measure("it returns", func() { w.machines[n-1].start(); awaitView(n) })
		if total := w.totalRingBytes(); total > 5*w.ringBytes {
			w.fail("G16: the rings of %d members take %d bytes", n, total)
		}
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		t.Logf("heap per node: %d KiB, of which rings: %d KiB", int(stats.HeapAlloc)/n>>10, w.totalRingBytes()>>10)
	})
}

// G16: a member gets a full ring when it needs one, and the memory is released when many such rings
// are no longer needed.
func TestRingsResize(t *testing.T) {
	w := largeWorld(12, 64<<10)
	expect := func(when string, total int) {
		w.finish(when)
		if got := w.totalRingBytes(); got != total {
			w.fail("G16: %s, the rings take %d bytes, want %d", when, got, total)
		}
	}
	w.check(t, func() {
		for _, m := range w.machines {
			m.start()
		}
		w.runUntil(time.Second, nil)
		expect("at first", 12*16<<10)
		w.sendLargest(w.machines[3])
		expect("after one large record", (11*16+64)<<10)
		for _, m := range w.machines {
			w.sendLargest(m)
		}
		expect("after many", 12*64<<10)
		w.runUntil(w.now()+155*suspectAfter, nil)
		expect("minutes later", 12*16<<10)
	})
}

// G4, G16: operations that filled a full ring are resent in a view with smaller rings.
func TestResendIntoLargerView(t *testing.T) {
	w := largeWorld(6, 64<<10)
	w.check(t, func() {
		for _, m := range w.machines {
			m.start()
		}
		w.finish("view")
		writer, last := w.machines[1], w.machines[5]
		last.crash(false)
		w.runUntil(w.now()+2*suspectAfter, nil)
		last.start()
		// The view change that admits the node overtakes the writer's operations.
		w.runUntil(w.now()+suspectAfter, func() bool { return w.machines[0].wedged })
		for range 3 {
			w.sendLargest(writer)
		}
		if pending := writer.node.StatusNow().Order.Pending; pending != 3 {
			w.fail("%d operations are in the ring, want 3", pending)
		}
		w.finish("the operations to be resent")
	})
}
