package faults

import (
	"fmt"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/node"
	"dfs/tests/testenv"

	"golang.org/x/sys/unix"
)

// lossyLink forwards one node's Ethernet frames through the test process, and drops or delays them
// in each direction. It stands in for tc-netem(8), which the kernel may lack.
type lossyLink struct {
	loss  [2]atomic.Int32 // frames dropped per thousand: outbound, inbound
	delay atomic.Int64    // one-way delay in nanoseconds
}

// insertLossyLink inserts a link between node n and the bridge, initially without loss or delay.
func (w *network) insertLossyLink(n int) *lossyLink {
	w.t.Helper()
	l, space := &lossyLink{}, w.netns(n)
	near, far := w.tap(w.name+"a"), w.tap(w.name+"b")
	w.must("link del " + w.port(n)) // also deletes the veth peer
	w.must(fmt.Sprintf("link set %sa netns %s name eth0", w.name, space))
	w.must(fmt.Sprintf("-n %s addr add %s/24 dev eth0", space, address(n)))
	w.must(fmt.Sprintf("-n %s link set eth0 up", space))
	w.must(fmt.Sprintf("link set %sb name %s", w.name, w.port(n)))
	w.must(fmt.Sprintf("link set %s master %s up", w.port(n), w.name))
	seed := testenv.Rand(w.t).Uint64()
	go l.forward(near, far, &l.loss[0], rand.New(rand.NewPCG(seed, 0)))
	go l.forward(far, near, &l.loss[1], rand.New(rand.NewPCG(seed, 1)))
	return l
}

// tap creates a TAP interface, which exists until the returned file is closed.
func (w *network) tap(name string) *os.File {
	w.t.Helper()
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		testenv.Unavailable(w.t, "cannot create TAP interfaces: %v", err)
	}
	req, err := unix.NewIfreq(name)
	if err == nil {
		req.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, req)
	}
	f := os.NewFile(uintptr(fd), name)
	w.t.Cleanup(func() { f.Close() })
	if err != nil {
		w.t.Fatalf("create TAP interface %s: %v", name, err)
	}
	return f
}

// forward copies frames in one direction until from is closed.
func (l *lossyLink) forward(from, to *os.File, loss *atomic.Int32, rng *rand.Rand) {
	type frame struct {
		due  time.Time
		data []byte
	}
	late := make(chan frame, 10_000)
	defer close(late)
	go func() {
		for f := range late {
			time.Sleep(time.Until(f.due))
			to.Write(f.data) // the frame is lost if the interface is down
		}
	}()
	for {
		b := make([]byte, 2048)
		n, err := from.Read(b)
		if err != nil {
			return
		}
		if rng.Int32N(1000) >= loss.Load() {
			select {
			case late <- frame{time.Now().Add(time.Duration(l.delay.Load())), b[:n]}:
			default: // queue overflow: drop the frame
			}
		}
	}
}

// set sets the loss rate, per thousand frames, and the delay of both directions.
func (l *lossyLink) set(loss int32, late time.Duration) {
	l.loss[0].Store(loss)
	l.loss[1].Store(loss)
	l.delay.Store(int64(late))
}

// FT1: one node's link is degraded, but not enough to exclude it from the view. All nodes make
// progress, and no write is lost or duplicated.
func TestLossyLink(t *testing.T) {
	w := newNetwork(t, size)
	l := w.insertLossyLink(3)
	c := startIn(t, w, func(*node.Config) {})
	const log = "log"
	var ledgers []*ledger
	for n := 1; n <= size; n++ {
		ledgers = append(ledgers, c.startAppender(n, log))
	}
	awaitProgress(t, "to start", ledgers)
	for _, bad := range []struct {
		how  string
		make func()
	}{
		{"loses one frame in twenty", func() { l.set(50, 0); time.Sleep(2 * time.Second) }},
		{"adds 100 ms each way", func() { l.set(0, 100*time.Millisecond) }},
		{"flaps", func() {
			for range 4 {
				l.set(1000, 0)
				time.Sleep(500 * time.Millisecond)
				l.set(0, 0)
				time.Sleep(500 * time.Millisecond)
			}
		}},
	} {
		began := time.Now()
		bad.make()
		awaitProgress(t, "to progress while the link "+bad.how, ledgers)
		t.Logf("link %s: all writers progressed after %v", bad.how, time.Since(began).Round(time.Millisecond))
	}
	l.set(0, 0)
	for _, l := range ledgers {
		l.finish()
	}
	first := c.readFile(1, log)
	for n := 1; n <= size; n++ {
		text := c.readFile(n, log)
		checkLedgers(t, n, text, ledgers)
		if text != first {
			t.Errorf("FT1: nodes 1 and %d differ", n)
		}
	}
}
