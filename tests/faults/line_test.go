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

// line is the link of one node through this process, which can be made as bad as any: frames are late or lost, each way by itself. The
// kernel may not have what tc needs for that.
type line struct {
	loss  [2]atomic.Int32 // of a thousand frames, from the node and to it
	delay atomic.Int64    // of each frame, either way, in nanoseconds
}

// badLine puts a line between a node and the bridge. It is a perfect one at first.
func (w *network) badLine(n int) *line {
	w.t.Helper()
	l, space := &line{}, w.space(n)
	near, far := w.tap(w.name+"a"), w.tap(w.name+"b")
	w.must("link del " + w.port(n)) // with its other end
	w.must(fmt.Sprintf("link set %sa netns %s name eth0", w.name, space))
	w.must(fmt.Sprintf("-n %s addr add %s/24 dev eth0", space, address(n)))
	w.must(fmt.Sprintf("-n %s link set eth0 up", space))
	w.must(fmt.Sprintf("link set %sb name %s", w.name, w.port(n)))
	w.must(fmt.Sprintf("link set %s master %s up", w.port(n), w.name))
	seed := testenv.Rand(w.t).Uint64()
	go l.carry(near, far, &l.loss[0], rand.New(rand.NewPCG(seed, 0)))
	go l.carry(far, near, &l.loss[1], rand.New(rand.NewPCG(seed, 1)))
	return l
}

// tap makes a network card whose cable is a file. It goes with the file.
func (w *network) tap(name string) *os.File {
	w.t.Helper()
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		testenv.Unavailable(w.t, "no network card can be made here: %v", err)
	}
	req, err := unix.NewIfreq(name)
	if err == nil {
		req.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, req)
	}
	f := os.NewFile(uintptr(fd), name)
	w.t.Cleanup(func() { f.Close() })
	if err != nil {
		w.t.Fatalf("a network card %s: %v", name, err)
	}
	return f
}

// carry takes frames from one end to the other until one of them is gone.
func (l *line) carry(from, to *os.File, loss *atomic.Int32, rng *rand.Rand) {
	type frame struct {
		due  time.Time
		data []byte
	}
	late := make(chan frame, 10_000)
	defer close(late)
	go func() {
		for f := range late {
			time.Sleep(time.Until(f.due))
			to.Write(f.data) // fails while that end is down, as a cable does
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
			default: // a queue is full somewhere
			}
		}
	}
}

// set makes the line lose so many of a thousand frames, and deliver the others so late.
func (l *line) set(loss int32, late time.Duration) {
	l.loss[0].Store(loss)
	l.loss[1].Store(loss)
	l.delay.Store(int64(late))
}

// The link of one node is bad, and not so bad that it is left out: all go on, the node too, and nothing is lost or there twice (F1).
func TestBadLine(t *testing.T) {
	w := newNetwork(t, size)
	l := w.badLine(3)
	c := startIn(t, w, func(*node.Config) {})
	const log = "log"
	var ledgers []*ledger
	for n := 1; n <= size; n++ {
		ledgers = append(ledgers, c.keep(n, log))
	}
	progress(t, "to begin", ledgers)
	for _, bad := range []struct {
		how  string
		make func()
	}{
		{"loses one frame in twenty", func() { l.set(50, 0); time.Sleep(2 * time.Second) }},
		{"is late by a tenth of a second each way", func() { l.set(0, 100*time.Millisecond) }},
		{"comes and goes", func() {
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
		progress(t, "to go on while the line "+bad.how, ledgers)
		t.Logf("the line %s: all have gone on after %v", bad.how, time.Since(began).Round(time.Millisecond))
	}
	l.set(0, 0)
	for _, l := range ledgers {
		l.finish()
	}
	first := c.text(1, log)
	for n := 1; n <= size; n++ {
		text := c.text(n, log)
		if check(t, n, text, ledgers); text != first {
			t.Errorf("F1: nodes 1 and %d differ", n)
		}
	}
}
