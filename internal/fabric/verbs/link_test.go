package verbs

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// watcher counts callbacks and lets a test wait for them.
type watcher struct {
	mu       sync.Mutex
	changed  *sync.Cond
	ups      map[ids.NodeID]int
	downs    map[ids.NodeID]int
	messages []string
	wakes    int
	downErr  error
	refused  string
}

func watch(cfg *Config) *watcher {
	w := &watcher{ups: map[ids.NodeID]int{}, downs: map[ids.NodeID]int{}}
	w.changed = sync.NewCond(&w.mu)
	do := func(fn func()) {
		w.mu.Lock()
		defer w.mu.Unlock()
		fn()
		w.changed.Broadcast()
	}
	cfg.TCP.Events = fabric.Events{
		Up:      func(p ids.NodeID) { do(func() { w.ups[p]++ }) },
		Down:    func(p ids.NodeID, err error) { do(func() { w.downs[p]++; w.downErr = err }) },
		Message: func(_ ids.NodeID, m []byte) { do(func() { w.messages = append(w.messages, string(m)) }) },
		Wake:    func() { do(func() { w.wakes++ }) },
	}
	cfg.TCP.Refused = func(_ ids.NodeID, reason string) { do(func() { w.refused = reason }) }
	return w
}

func (w *watcher) wait(t *testing.T, what string, done func() bool) {
	t.Helper()
	timeout := time.AfterFunc(2*time.Minute, func() {
		w.mu.Lock()
		w.refused += " (timed out)"
		w.mu.Unlock()
		w.changed.Broadcast()
	})
	defer timeout.Stop()
	w.mu.Lock()
	defer w.mu.Unlock()
	for !done() {
		if strings.Contains(w.refused, "(timed out)") {
			t.Fatalf("timed out waiting for %s", what)
		}
		w.changed.Wait()
	}
}

// startPair starts nodes 1 and 2 on fake adapters and waits until both report Up.
func startPair(t *testing.T, edit func(cfg *Config)) (all map[ids.NodeID]*Fabric, w map[ids.NodeID]*watcher) {
	t.Helper()
	w = map[ids.NodeID]*watcher{}
	memory := inMemory()
	all = startCluster(t, 2, func(cfg *Config) {
		memory(cfg)
		cfg.Mode = Auto
		w[cfg.TCP.Self] = watch(cfg)
		if edit != nil {
			edit(cfg)
		}
	})
	for id, other := range map[ids.NodeID]ids.NodeID{1: 2, 2: 1} {
		w[id].wait(t, "the link", func() bool { return w[id].ups[other] > 0 })
	}
	return all, w
}

func pairOf(p *peer) *memPair {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.link.pair.(*memPair)
}

func deviceOf(f *Fabric) *memDevice { return f.dev.(*memDevice) }

// Q7: both ends choose the same transport, and each reports the reason for a fallback.
func TestNegotiation(t *testing.T) {
	for name, c := range map[string]struct {
		edit      func(cfg *Config)
		transport string
		why       [2]string // substrings of Link.Reason on nodes 1 and 2
	}{
		"both": {nil, "verbs memory0", [2]string{"", ""}},
		"one off": {func(cfg *Config) {
			cfg.Mode = map[ids.NodeID]Mode{1: Off, 2: Auto}[cfg.TCP.Self]
		}, "tcp", [2]string{"configured", "node 1: configured"}},
		"no adapter": {func(cfg *Config) {
			if cfg.TCP.Self == 2 {
				cfg.find = func(Config) (device, error) { return nil, errors.New("no adapter here") }
			}
		}, "tcp", [2]string{"node 2: no adapter here", "no adapter here"}},
		"no queue pairs": {func(cfg *Config) {
			dev, _ := cfg.find(*cfg)
			dev.(*memDevice).fails.Store(int64(2 * (cfg.TCP.Self % 2)))
		}, "tcp", [2]string{"no queue pairs left", "node 1: cannot create queue pair"}},
		"unreachable": {func(cfg *Config) {
			dev, _ := cfg.find(*cfg)
			dev.(*memDevice).net.partitioned = true
			cfg.ProbeTimeout = 50 * time.Millisecond
		}, "tcp", [2]string{"", ""}},
	} {
		t.Run(name, func(t *testing.T) {
			all, w := startPair(t, c.edit)
			for id, f := range all {
				l := f.Links()[0]
				if !l.Up || l.Transport != c.transport || !strings.Contains(l.Reason, c.why[id-1]) {
					t.Errorf("Q7: node %d reports %+v, want transport %q and reason %q",
						id, l, c.transport, c.why[id-1])
				}
			}
			all[1].Send(2, []byte("hello"))
			all[1].Flush()
			w[2].wait(t, "a message", func() bool { return len(w[2].messages) == 1 && w[2].messages[0] == "hello" })
		})
	}
}

// ReceivedFrom grows during a large RDMA write, not only at its end.
func TestReceivedFrom(t *testing.T) {
	all, w := startPair(t, nil)
	const size = 4 * maxInFlight
	all[2].Register(1, fabric.Alloc(size))
	before := all[2].ReceivedFrom(1)
	all[1].Write(2, 1, 0, make([]byte, size))
	all[1].Flush()
	w[2].wait(t, "one counted write per window", func() bool {
		return all[2].ReceivedFrom(1)-before >= size/maxInFlight*maxWriteSize
	})
	if all[2].ReceivedFrom(9) != 0 {
		t.Error("counted bytes from an unknown peer")
	}
}

// If RDMA is required but unavailable, the link stays down and Refused reports why.
func TestRequired(t *testing.T) {
	memory := inMemory()
	var w [3]*watcher
	startCluster(t, 2, func(cfg *Config) {
		memory(cfg)
		w[cfg.TCP.Self] = watch(cfg)
		if cfg.TCP.Self == 2 {
			cfg.Mode = Off
		}
	})
	w[1].wait(t, "the refusal", func() bool { return strings.Contains(w[1].refused, "must use verbs") })
	w[1].mu.Lock()
	if w[1].ups[2] > 0 {
		t.Error("the link is up")
	}
	w[1].mu.Unlock()
	if _, err := New(Config{Mode: Required, TCP: idleTCPConfig(t)}); err == nil {
		t.Error("a node without an adapter started with verbs required")
	}
}

// Q5, Q6: a forged notice, key or immediate data breaks the link, and the nodes reconnect.
func TestForgedRequests(t *testing.T) {
	for name, forge := range map[string]func(l *link){
		"truncated notice": func(l *link) { l.send([]byte("too short"), immNotices<<immKindShift) },
		"unknown notice":   func(l *link) { l.send(notice{kind: 77}.append(nil), immNotices<<immKindShift) },
		"overflowing region": func(l *link) {
			l.send(notice{kind: noticeRegion, addr: 1 << 63, size: 1 << 63}.append(nil), immNotices<<immKindShift)
		},
		"words without region": func(l *link) { l.send(make([]byte, wordsHeaderSize+8), immWords<<immKindShift) },
		"unknown kind":         func(l *link) { l.send([]byte("?"), 9<<immKindShift) },
		"too many credits":     func(l *link) { l.send(nil, immCredits<<immKindShift|maxCredits) },
		"unknown key": func(l *link) {
			r := request{op: opWrite, remote: 4096, rkey: 12345, size: 8}
			l.stage.fill(&r, make([]byte, 8), 0)
			l.addRequest(r, 8)
		},
	} {
		t.Run(name, func(t *testing.T) {
			all, w := startPair(t, nil)
			p := all[1].peer(2)
			p.mu.Lock()
			forge(p.link)
			p.link.post()
			p.mu.Unlock()
			w[2].wait(t, "Down", func() bool { return w[2].downs[1] > 0 })
			w[2].wait(t, "a reconnect", func() bool { return w[2].ups[1] > 1 })
		})
	}
}

// Q4, Q5: view changes and reconnects leak no registrations or queue pairs.
func TestNothingLeaks(t *testing.T) {
	all, w := startPair(t, nil)
	views, size := 1000, 1<<12
	if testing.Short() {
		views = 100
	}
	for v := range views {
		for _, f := range all {
			f.Register(fabric.RegionID(v), fabric.Alloc(size))
		}
		all[1].Write(2, fabric.RegionID(v), 0, make([]byte, size))
		all[2].WriteWords(1, fabric.RegionID(v), 8, []uint64{1, 2})
		all[1].Flush()
		all[2].Flush()
		for _, f := range all {
			f.Deregister(fabric.RegionID(v))
		}
		if v%100 == 99 {
			n := w[1].ups[2]
			all[1].Disconnect(2, errors.New("broken by the test"))
			for id, other := range map[ids.NodeID]ids.NodeID{1: 2, 2: 1} {
				w[id].wait(t, "a reconnect", func() bool { return w[id].ups[other] > n })
			}
		}
	}
	for id, f := range all {
		if n := deviceOf(f).registrations.Load(); n != 0 {
			t.Errorf("Q5: node %d: %d registrations are left after %d views", id, n, views)
		}
		if n := deviceOf(f).openPairs.Load(); n != 1 {
			t.Errorf("Q4: node %d: %d queue pairs are open, want 1", id, n)
		}
	}
	for id, f := range all {
		_ = f.Close()
		if n := deviceOf(f).openPairs.Load(); n != 0 {
			t.Errorf("Q4: node %d: %d queue pairs are open after Close", id, n)
		}
	}
}

// Q5: if a peer does not acknowledge a revocation, Deregister drops its link and returns.
func TestDeregisterWithHungPeer(t *testing.T) {
	all, w := startPair(t, func(cfg *Config) { cfg.RevokeTimeout = 30 * time.Millisecond })
	mem := fabric.Alloc(4096)
	all[1].Register(7, mem)
	hung := all[2].peer(1)
	hung.mu.Lock() // blocks the peer's reader
	all[1].Deregister(7)
	if n := deviceOf(all[1]).registrations.Load(); n != 0 {
		t.Errorf("Q5: %d keys are still valid after Deregister", n)
	}
	hung.mu.Unlock()
	w[1].wait(t, "Down", func() bool { return w[1].downs[2] > 0 })
	if !strings.Contains(w[1].downErr.Error(), "did not release region") {
		t.Errorf("unexpected Down error: %v", w[1].downErr)
	}
}

// A failure to lock memory is reported with a hint about ulimit.
func TestMemoryLimit(t *testing.T) {
	all, w := startPair(t, nil)
	deviceOf(all[1]).memlockFull.Store(true)
	all[1].Register(7, fabric.Alloc(4096))
	w[1].wait(t, "Down", func() bool { return w[1].downs[2] > 0 })
	if !strings.Contains(w[1].downErr.Error(), "ulimit -l") {
		t.Errorf("unexpected Down error: %v", w[1].downErr)
	}
}

// Two hung peers share one RevokeTimeout.
func TestDeregisterWithTwoHungPeers(t *testing.T) {
	const timeout = 3 * time.Second
	memory, up := inMemory(), make(chan ids.NodeID, 99)
	all := startCluster(t, 3, func(cfg *Config) {
		memory(cfg)
		cfg.RevokeTimeout = timeout
		if cfg.TCP.Self == 1 {
			cfg.TCP.Events.Up = func(p ids.NodeID) { up <- p }
		}
	})
	<-up
	<-up
	all[1].Register(7, fabric.Alloc(4096))
	for id := ids.NodeID(2); id <= 3; id++ {
		hung := all[id].peer(1)
		hung.mu.Lock() // blocks the peer's reader
		defer hung.mu.Unlock()
	}
	start := time.Now()
	all[1].Deregister(7)
	if took := time.Since(start); took < timeout || took > 2*timeout {
		t.Errorf("Deregister with two hung peers took %v, want %v", took, timeout)
	}
}

// Noticing late that a link has failed must not break its successor. This happens when Deregister
// first waits for another peer.
func TestStaleLinkFailure(t *testing.T) {
	all, w := startPair(t, nil)
	p := all[1].peer(2)
	p.mu.Lock()
	old := p.link
	old.fail(errors.New("broken by the test"))
	p.mu.Unlock()
	for id, other := range map[ids.NodeID]ids.NodeID{1: 2, 2: 1} {
		w[id].wait(t, "a reconnect", func() bool { return w[id].ups[other] > 1 })
	}
	old.awaitRevoked(7, time.Now())
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.link == nil || p.link == old || p.link.err != nil {
		t.Errorf("the old link's failure broke the new link")
	}
}

// Deregister does not deadlock when called from a callback on the link's own reader.
func TestDeregisterInCallback(t *testing.T) {
	var f [3]*Fabric
	done := make(chan bool, 1)
	all, _ := startPair(t, func(cfg *Config) {
		if cfg.TCP.Self == 2 {
			message := cfg.TCP.Events.Message
			cfg.TCP.Events.Message = func(p ids.NodeID, m []byte) {
				message(p, m)
				f[2].Deregister(1)
				done <- true
			}
		}
	})
	f[2] = all[2]
	all[2].Register(1, fabric.Alloc(4096))
	all[1].Send(2, []byte("deregister"))
	all[1].Flush()
	<-done
}

// Q2: a peer whose queue exceeds MaxQueued is disconnected.
func TestTooMuchQueued(t *testing.T) {
	all, w := startPair(t, func(cfg *Config) { cfg.MaxQueued = fabric.MaxMessage })
	p := all[2].peer(1)
	p.mu.Lock()
	msg := make([]byte, fabric.MaxMessage)
	for range 4 {
		all[1].Send(2, msg)
		all[1].Flush()
	}
	w[1].wait(t, "Down", func() bool { return w[1].downs[2] > 0 })
	p.mu.Unlock()
}

// Q3: no write of words crosses a cache line.
func TestWordsSplitAtCacheLines(t *testing.T) {
	all, _ := startPair(t, nil)
	p := all[1].peer(2)
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.link
	l.remoteRegions[5] = notice{kind: noticeRegion, id: 5, addr: 1 << 20, size: 4096}
	l.queueWords(5, 40, make([]uint64, 30))
	var sizes []uint32
	for l.step() {
		r := l.reqs[len(l.reqs)-1]
		if r.remote/64 != (r.remote+uint64(r.size)-1)/64 {
			t.Errorf("Q3: %d bytes at %#x cross a cache line", r.size, r.remote)
		}
		sizes = append(sizes, r.size)
	}
	if len(sizes) != 5 || sizes[0] != 24 {
		t.Errorf("Q3: split into writes of sizes %v", sizes)
	}
	l.reqs = nil // never posted
	l.fail(errors.New("the test is over"))
}

// Q3: the receiver's adapter, not the sender's, determines how words are sent.
func TestWordsFollowReceiverOrdering(t *testing.T) {
	all, _ := startPair(t, func(cfg *Config) {
		dev, _ := cfg.find(*cfg)
		dev.(*memDevice).tearsWords = cfg.TCP.Self == 2
	})
	for id, want := range map[ids.NodeID]uint32{1: opSend, 2: opWrite} {
		p := all[id].peer(3 - id)
		p.mu.Lock()
		l := p.link
		l.remoteRegions[5] = notice{kind: noticeRegion, id: 5, addr: 1 << 20, size: 4096}
		l.queueWords(5, 0, make([]uint64, 8))
		l.notices = nil
		if !l.step() || l.reqs[0].op != want {
			t.Errorf("Q3: node %d sends words as %+v, want operation %d", id, l.reqs, want)
		}
		l.reqs = nil // never posted
		l.fail(errors.New("the test is over"))
		p.mu.Unlock()
	}
}

// F2: only the changed words of a row are sent. The whole row is sent again after an overlapping
// Write, a WriteWords to another range, or a re-registration of the region.
func TestUnchangedWordsAreSkipped(t *testing.T) {
	all, w := startPair(t, nil)
	mem := fabric.Alloc(4096)
	all[2].Register(5, mem)
	all[2].Send(1, []byte("ready"))
	all[2].Flush()
	w[1].wait(t, "node 2", func() bool { return len(w[1].messages) == 1 })
	p, sent := all[1].peer(2), 0
	row := make([]uint64, 24)
	check := func(what string, want ...uint64) { // want: (offset, size) pairs, in words
		t.Helper()
		p.mu.Lock()
		l := p.link
		l.queueWords(5, 128, row)
		var got []uint64
		for l.step() {
		}
		for _, r := range l.reqs {
			got = append(got, (r.remote-l.remoteRegions[5].addr-128)/8, uint64(r.size)/8)
		}
		l.pump()
		p.mu.Unlock()
		if !slices.Equal(got, want) {
			t.Errorf("F2: %s: offsets and sizes %v, want %v", what, got, want)
		}
		sent++
		all[1].Send(2, []byte("sent"))
		all[1].Flush()
		w[2].wait(t, "the row", func() bool { return len(w[2].messages) == sent })
		if !slices.Equal(fabric.Words(mem)[16:40], row) {
			t.Errorf("F2: %s: the row is %v, want %v", what, fabric.Words(mem)[16:40], row)
		}
	}
	check("first write", 0, 8, 8, 8, 16, 8)
	check("unchanged")
	row[3], row[5], row[23] = 1, 2, 3
	check("three words", 3, 3, 23, 1)
	all[1].Write(2, 5, 128+8*4, []byte("across  "))
	all[1].Flush()
	row[20] = 9
	check("after an overlapping write", 0, 8, 8, 8, 16, 8)
	all[1].WriteWords(2, 5, 128+8*8, []uint64{77})
	all[1].Flush()
	check("after words to another range", 0, 8, 8, 8, 16, 8)
	all[2].Deregister(5)
	mem = fabric.Alloc(4096)
	all[2].Register(5, mem)
	all[2].Send(1, []byte("ready"))
	all[2].Flush()
	w[1].wait(t, "node 2", func() bool { return len(w[1].messages) == 2 })
	check("after re-registration", 0, 8, 8, 8, 16, 8)
}

// Q1, Q8: sources are sent without a copy, and an idle link stops polling.
func TestSourceAndIdle(t *testing.T) {
	all, w := startPair(t, nil)
	src, mem := fabric.Alloc(1<<20), fabric.Alloc(1<<20)
	for i := range src {
		src[i] = byte(i * 7)
	}
	release := all[1].Source(src)
	all[2].Register(1, mem)
	all[2].Send(1, []byte("ready"))
	all[2].Flush()
	w[1].wait(t, "node 2", func() bool { return len(w[1].messages) == 1 })
	all[1].Write(2, 1, 0, src)
	p := all[1].peer(2)
	p.mu.Lock()
	before := p.link.stage.tail
	p.link.pump()
	if p.link.stage.tail != before {
		t.Error("a source was copied")
	}
	p.mu.Unlock()
	all[1].Send(2, []byte("sent"))
	all[1].Flush()
	w[2].wait(t, "the message after the write", func() bool { return len(w[2].messages) == 1 })
	if !bytes.Equal(src, mem) {
		t.Error("Q1: the message overtook the bytes")
	}
	release()
	idle := pairOf(all[2].peer(1))
	polled := idle.polls.Load()
	for range 100 { // release may still cause a completion, after which the reader spins briefly
		time.Sleep(50 * time.Millisecond)
		before := polled
		polled = idle.polls.Load()
		if polled-before <= 2 {
			return
		}
	}
	t.Error("Q8: an idle link keeps polling")
}

// Q5: a released source stays registered while the adapter may still read it, and any part not yet
// posted is copied.
func TestSourceReleased(t *testing.T) {
	all, w := startPair(t, nil)
	src, mem := fabric.Alloc(2<<20), fabric.Alloc(2<<20)
	for i := range src {
		src[i] = byte(i * 7)
	}
	release := all[1].Source(src)
	all[2].Register(1, mem)
	all[2].Send(1, []byte("ready"))
	all[2].Flush()
	w[1].wait(t, "node 2", func() bool { return len(w[1].messages) == 1 })
	before := deviceOf(all[1]).registrations.Load()
	remote := pairOf(all[2].peer(1))
	remote.mu.Lock()           // stalls incoming writes
	all[1].Write(2, 1, 0, src) // takes several requests
	all[1].Flush()
	release()
	n := deviceOf(all[1]).registrations.Load()
	remote.mu.Unlock()
	if n != before {
		t.Fatalf("Q5: %d registrations after releasing a source in flight, want %d", n, before)
	}
	all[1].Send(2, []byte("sent"))
	all[1].Flush()
	w[2].wait(t, "the message after the write", func() bool { return len(w[2].messages) == 1 })
	if !bytes.Equal(src, mem) {
		t.Error("Q1: data written before the release is missing")
	}
	// A link collects its send completions only while it has traffic, which in a cluster is always.
	for sent := 2; deviceOf(all[1]).registrations.Load() != before-1; sent++ {
		if sent > 10_000 {
			t.Fatal("Q5: the source stays registered")
		}
		all[1].Send(2, []byte("heartbeat"))
		all[1].Flush()
		w[2].wait(t, "a heartbeat", func() bool { return len(w[2].messages) == sent })
	}
	if n := w[1].downs[2]; n > 0 {
		t.Error("the link broke:", w[1].downErr)
	}
}

// A link falls back to TCP after repeated early failures.
func TestFallbackAfterEarlyFailures(t *testing.T) {
	all, w := startPair(t, nil)
	for i := range maxEarlyFailures {
		p := all[1].peer(2)
		p.mu.Lock()
		p.link.fail(errors.New("broken by the test"))
		p.mu.Unlock()
		all[1].Disconnect(2, errors.New("broken"))
		w[1].wait(t, "a reconnect", func() bool { return w[1].ups[2] > i+1 })
	}
	const want = "3 consecutive queue pairs failed early; using TCP until the next connection"
	if l := all[1].Links()[0]; l.Transport != "tcp" || !strings.Contains(l.Reason, want) {
		t.Errorf("after %d broken queue pairs: %+v", maxEarlyFailures, l)
	}
}

// Messages arrive even if the peer's receive slots are larger than the local staging buffer.
func TestLargerSlots(t *testing.T) {
	all, w := startPair(t, func(cfg *Config) {
		cfg.sizes = queueSizes{
			sends: 4 * reservedSendSlots, receives: minReceives, portion: minPortion, stage: 8 * minPortion,
		}
		if cfg.TCP.Self == 2 {
			cfg.sizes = queueSizes{
				sends: 4 * reservedSendSlots, receives: minReceives, portion: 16 * minPortion, stage: 8 * 16 * minPortion,
			}
		}
	})
	msg := strings.Repeat("long", 4*minPortion)
	all[1].Send(2, []byte(msg))
	all[1].Flush()
	w[2].wait(t, "a long message", func() bool { return len(w[2].messages) == 1 && w[2].messages[0] == msg })
}

// Q2: posted operations neither count towards MaxQueued nor hold memory, even if the queue is never
// empty.
func TestQueueCompaction(t *testing.T) {
	l := &link{f: &Fabric{cfg: Config{MaxQueued: fabric.MaxMessage}}, closed: true}
	msg := make([]byte, 1<<20)
	l.queueMessage(msg)
	for i := range 100 {
		msg[0] = byte(i + 1)
		l.queueMessage(msg)
		if l.checkOverflow() {
			t.Fatalf("Q2: overflow after %d messages with only 2 queued: %v", i+2, l.err)
		}
		if got := l.payload(&l.pending[l.head])[0]; got != byte(i) {
			t.Fatalf("Q1: message %d is next, want %d", got, i)
		}
		l.advance(&l.pending[l.head], len(msg))
	}
	if cap(l.buf) > 8*len(msg) {
		t.Errorf("Q2: %d bytes are allocated for one queued message", cap(l.buf))
	}
}

// Q6: an unterminated message is rejected once it exceeds MaxMessage.
func TestOversizedMessage(t *testing.T) {
	l := &link{}
	portion := make([]byte, 1<<20)
	for range fabric.MaxMessage / len(portion) {
		if err := l.receivePortion(portion, false); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.receivePortion(portion[:1], false); err == nil {
		t.Error("Q6: accepted a message longer than MaxMessage")
	}
}

// F5, Q1: a write to an unannounced region stalls the queue until the lookup is answered. If the
// region does not exist, only writes queued before the lookup are discarded.
func TestRegionLookup(t *testing.T) {
	all, w := startPair(t, nil)
	mem := fabric.Alloc(4096)
	all[2].Register(3, mem)
	all[2].Send(1, []byte("ready"))
	all[2].Flush()
	w[1].wait(t, "node 2", func() bool { return len(w[1].messages) == 1 })
	p := all[1].peer(2)
	p.mu.Lock()
	delete(p.link.remoteRegions, 3) // as if the notice were still in flight
	p.mu.Unlock()
	all[1].Write(2, 4, 0, []byte("nowhere"))
	all[1].Write(2, 3, 64, []byte("bytes"))
	all[1].WriteWords(2, 3, 0, []uint64{5})
	all[1].Send(2, []byte("behind"))
	all[1].Flush()
	w[2].wait(t, "the message after the writes", func() bool { return len(w[2].messages) == 1 })
	if string(mem[64:69]) != "bytes" || fabric.Words(mem)[0] != 5 {
		t.Errorf("Q1: bytes %q, counter %d", mem[64:69], fabric.Words(mem)[0])
	}
	if n := all[2].Stats().Discarded; n != 1 {
		t.Errorf("F4: %d writes were discarded, want 1", n)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.link
	l.queueWords(9, 0, []uint64{1})
	l.step() // starts the lookup
	l.queueWords(9, 0, []uint64{2})
	if n := len(l.pending) - l.head; n != 2 {
		t.Errorf("F5: %d operations queued, want 2: words were coalesced across a lookup", n)
	}
	if err := l.handleNotice(notice{kind: noticeAbsent, id: 9}); err != nil || !l.isAbsent(9) {
		t.Error("the absent reply was ignored:", err)
	}
	l.advance(&l.pending[l.head], 8)
	if l.isAbsent(9) {
		t.Error("F5: the absent reply was applied to a write queued after the lookup")
	}
	l.fail(errors.New("the test is over"))
}

// Probing an unreachable peer does not block messages from other peers.
func TestProbeDoesNotBlockOtherPeers(t *testing.T) {
	net := &memNetwork{pairs: map[uint32]*memPair{}, partitioned: true}
	w := map[ids.NodeID]*watcher{}
	all := startCluster(t, 3, func(cfg *Config) {
		net.use(cfg)
		cfg.Mode, cfg.ProbeTimeout = Auto, 200*time.Millisecond
		if cfg.TCP.Self == 3 {
			cfg.Mode = Off
		}
		w[cfg.TCP.Self] = watch(cfg)
	})
	one := w[1]
	one.wait(t, "links", func() bool { return len(one.ups) == 2 })
	all[1].Disconnect(2, errors.New("node 2 restarted"))
	probing := func() bool { return all[1].dev.(*memDevice).waits.Load() > 0 }
	duringProbe := 0
	for sent, again := 0, false; !again; {
		before := probing()
		all[3].Send(1, []byte("x"))
		all[3].Flush()
		sent++
		one.wait(t, "a message", func() bool { again = one.ups[2] > 1; return len(one.messages) == sent })
		if before && probing() {
			duringProbe++
		}
	}
	if duringProbe == 0 {
		t.Error("no message from node 3 arrived while node 2 was being probed")
	}
}
