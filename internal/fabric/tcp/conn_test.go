package tcp

import (
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// trace returns callbacks that send each event to c as text.
func trace(c chan string) fabric.Events {
	return fabric.Events{
		Up:      func(ids.NodeID) { c <- "up" },
		Down:    func(ids.NodeID, error) { c <- "down" },
		Message: func(_ ids.NodeID, msg []byte) { c <- string(msg) },
	}
}

func expect(t *testing.T, c chan string, want ...string) {
	t.Helper()
	for _, w := range want {
		if got := await(t, w, c); got != w {
			t.Fatalf("got %s, want %s", got, w)
		}
	}
}

// K5, F3: a new connection from a peer replaces the old one, even if that still looks healthy.
func TestReplaced(t *testing.T) {
	c := make(chan string, 100)
	f := startSingle(t, func(cfg *Config) { cfg.Events = trace(c) })
	var newest net.Conn
	for round := range 3 {
		newest = connectFakePeer(t, f)
		if round > 0 {
			expect(t, c, "down")
		}
		expect(t, c, "up")
		var frame [headerSize + 2]byte
		header{kind: frameMessage, size: 2}.put(frame[:])
		copy(frame[headerSize:], "hi")
		if _, err := newest.Write(frame[:]); err != nil {
			t.Fatal(err)
		}
		expect(t, c, "hi")
	}
	_ = newest.Close()
	expect(t, c, "down")
}

// A node that restarts at the same address is reconnected, and its old regions are fenced (F5).
func TestRestart(t *testing.T) {
	first := listen(t, "127.0.0.1:0")
	addr := first.Addr().String()
	_ = first.Close()
	c := make(chan string, 100)
	one, err := New(Config{Self: 1, Peers: map[ids.NodeID]string{2: addr}, Listener: listen(t, "127.0.0.1:0"),
		Events: trace(c), RetryMin: time.Millisecond, RetryMax: 10 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	one.Start()
	defer func() { _ = one.Close() }()
	for round := range 4 {
		woken := make(chan struct{}, 100)
		two, err := New(Config{Self: 2, Peers: map[ids.NodeID]string{1: ""}, Listener: listen(t, addr),
			Events: fabric.Events{Wake: func() { woken <- struct{}{} }}})
		if err != nil {
			t.Fatal(err)
		}
		mem := fabric.Alloc(128)
		two.Register(1, mem[:64])
		two.Register(fabric.RegionID(10+round), mem[64:])
		two.Start()
		expect(t, c, "up")
		one.WriteWords(2, 1, 0, []uint64{1})
		one.WriteWords(2, fabric.RegionID(10+round), 0, []uint64{1})
		one.Flush()
		await(t, "the word", woken)
		words := fabric.Words(mem)
		if got := atomic.LoadUint64(&words[8]); got != 1 {
			t.Errorf("round %d: the new region has %d, want 1", round, got)
		}
		if got := atomic.LoadUint64(&words[0]); (got == 1) != (round == 0) {
			t.Errorf("F5: round %d: the region of the first round has %d", round, got)
		}
		_ = two.Close()
		expect(t, c, "down")
	}
}

// listen returns a TCP listener on addr. The caller must close it unless the port is ephemeral.
func listen(t *testing.T, addr string) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	if addr == "127.0.0.1:0" {
		t.Cleanup(func() { _ = l.Close() })
	}
	return l
}

// A removed peer is disconnected and refused. It reconnects once it is added again.
func TestRemovePeer(t *testing.T) {
	c1, c2 := make(chan string, 100), make(chan string, 100)
	refused := make(chan string, 10)
	var logs [3]logBuffer
	all := startCluster(t, 2, func(cfg *Config) {
		logs[cfg.Self].more = make(chan struct{}, 1)
		cfg.Logger = logs[cfg.Self].logger()
		cfg.Events = trace(map[ids.NodeID]chan string{1: c1, 2: c2}[cfg.Self])
		cfg.Refused = func(_ ids.NodeID, reason string) { refused <- reason }
	})
	expect(t, c1, "up")
	expect(t, c2, "up")
	all[2].RemovePeer(1)
	expect(t, c2, "down")
	expect(t, c1, "down")
	reason := await(t, "the refusal", refused)
	if reason != "node 1 was removed from the cluster, according to node 2" {
		t.Errorf("refused with %q", reason)
	}
	for id := 1; id <= 2; id++ {
		logs[id].expect(t, "was removed from the cluster")
	}
	if err := all[2].AddPeer(1, ""); err != nil {
		t.Fatal(err)
	}
	expect(t, c1, "up")
	expect(t, c2, "up")
	for id := 1; id <= 2; id++ {
		if n := logs[id].count("was removed from the cluster"); n != 1 {
			t.Errorf("node %d logged %d times, want once", id, n)
		}
	}
	all[1].RemovePeer(2)
	expect(t, c1, "down")
	expect(t, c2, "down")
	if err := all[1].AddPeer(2, all[2].cfg.Listener.Addr().String()); err != nil {
		t.Fatal(err)
	}
	expect(t, c1, "up")
	expect(t, c2, "up")
	for _, bad := range []struct {
		id   ids.NodeID
		addr string
	}{{0, "x"}, {1, "x"}, {7, ""}} {
		if err := all[1].AddPeer(bad.id, bad.addr); err == nil {
			t.Errorf("AddPeer(%d, %q) was accepted", bad.id, bad.addr)
		}
	}
}

// An unreachable peer is logged again when its address changes, so that the log shows the current
// address.
func TestUnreachableAtNewAddress(t *testing.T) {
	closed := func() string {
		l := listen(t, "127.0.0.1:0")
		defer l.Close()
		return l.Addr().String()
	}
	log := logBuffer{more: make(chan struct{}, 1)}
	all := startCluster(t, 2, func(cfg *Config) {
		if cfg.Self == 1 {
			cfg.Logger = log.logger()
			cfg.Peers = map[ids.NodeID]string{2: closed()}
		}
	})
	log.expect(t, "cannot reach node 2")
	moved := closed()
	if err := all[1].AddPeer(2, moved); err != nil {
		t.Fatal(err)
	}
	log.expect(t, moved)
}

// An address change keeps the current connection and applies to the next dial.
func TestMovedPeer(t *testing.T) {
	c1, c2 := make(chan string, 100), make(chan string, 100)
	all := startCluster(t, 2, func(cfg *Config) {
		cfg.Events = trace(map[ids.NodeID]chan string{1: c1, 2: c2}[cfg.Self])
	})
	expect(t, c1, "up")
	expect(t, c2, "up")
	moved := listen(t, "127.0.0.1:0")
	if err := all[1].AddPeer(2, moved.Addr().String()); err != nil {
		t.Fatal(err)
	}
	select {
	case what := <-c1:
		t.Errorf("got %q after an address change", what)
	default:
	}
	if err := all[2].Close(); err != nil {
		t.Fatal(err)
	}
	expect(t, c1, "down")
	again, err := New(Config{Self: 2, Peers: map[ids.NodeID]string{1: ""}, Listener: moved, Events: trace(c2)})
	if err != nil {
		t.Fatal(err)
	}
	again.Start()
	t.Cleanup(func() { _ = again.Close() })
	expect(t, c1, "up")
	expect(t, c2, "up")
}

// A diverted connection goes to its handler, is exempt from the handshake limits, and ends with
// Close.
func TestDivert(t *testing.T) {
	got, diverted, ended := make(chan string, 1), make(chan struct{}), make(chan struct{})
	f := startSingle(t, func(cfg *Config) {
		cfg.HandshakeTimeout = time.Second
		cfg.Divert = func(nc net.Conn) func(context.Context) {
			word := make([]byte, 4)
			if _, err := io.ReadFull(nc, word); err != nil || string(word) != "join" {
				return nil
			}
			return func(ctx context.Context) {
				close(diverted)
				defer close(ended)
				line, _ := io.ReadAll(nc)
				got <- string(line)
				<-ctx.Done()
			}
		}
	})
	nc, err := net.Dial("tcp", f.cfg.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	if _, err := io.WriteString(nc, "join"); err != nil {
		t.Fatal(err)
	}
	await(t, "the diversion", diverted)
	time.Sleep(f.cfg.HandshakeTimeout) // the deadline of the handshake must no longer apply
	f.pending.remove(nil)              // takes the lock, to synchronize with serve
	if len(f.pending.conns) != 0 {
		t.Error("the diverted connection still counts as a pending handshake")
	}
	if _, err := io.WriteString(nc, "me"); err != nil {
		t.Fatal(err)
	}
	if err := nc.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if line := await(t, "the request", got); line != "me" {
		t.Errorf("got %q", line)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	await(t, "the handler to return", ended)
}

// K2: a stalled peer is disconnected before its queue exhausts memory. Further traffic is dropped
// rather than sent after a gap.
func TestTooSlow(t *testing.T) {
	downs := make(chan error, 1)
	c2 := make(chan string, 100)
	all := startCluster(t, 2, func(cfg *Config) {
		cfg.MaxQueued = fabric.MaxMessage
		if cfg.Self == 1 {
			cfg.Events.Down = func(_ ids.NodeID, err error) { downs <- err }
		}
		if cfg.Self == 2 {
			cfg.Events.Up = func(ids.NodeID) { c2 <- "up" }
		}
	})
	expect(t, c2, "up")
	all[2].regions.mu.Lock()
	msg := make([]byte, 1<<20)
	var err error
	for err == nil {
		all[1].Send(2, msg)
		all[1].Flush()
		select {
		case err = <-downs:
		default:
		}
	}
	all[2].regions.mu.Unlock()
	if all[1].Stats().Dropped == 0 {
		t.Error("nothing was dropped")
	}
	expect(t, c2, "up")
}

// Sending does not allocate in the steady state.
func TestNoAllocation(t *testing.T) {
	one, two, _ := startPair(t, defaultConfig)
	two.Register(1, fabric.Alloc(1<<20))
	one.Register(1, fabric.Alloc(1<<20))
	src, row := make([]byte, 2000), make([]uint64, 8)
	if n := testing.AllocsPerRun(200, func() {
		one.Write(2, 1, 64, src)
		one.Write(2, 1, 64, src[:100])
		one.WriteWords(2, 1, 0, row)
		one.Flush()
	}); n >= 1 { // tolerate occasional allocations by other goroutines
		t.Errorf("%v allocations per round, want 0", n)
	}
}

// Registering a duplicate ID or unaligned memory panics.
func TestRegisterPanics(t *testing.T) {
	r := registry{regions: map[fabric.RegionID]*region{}}
	mem := fabric.Alloc(256)
	r.add(1, mem)
	for name, add := range map[string]func(){
		"duplicate": func() { r.add(1, mem) },
		"unaligned": func() { r.add(2, mem[8:]) },
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%s: no panic", name)
				}
			}()
			add()
		}()
	}
}

// The fabric keeps accepting after transient Accept errors.
func TestAcceptFails(t *testing.T) {
	l := &failingListener{Listener: listen(t, "127.0.0.1:0")}
	l.fail.Store(3)
	c := make(chan string, 10)
	f := startSingle(t, func(cfg *Config) {
		_ = cfg.Listener.Close()
		cfg.Listener, cfg.Events = l, trace(c)
		cfg.RetryMin, cfg.RetryMax = time.Millisecond, time.Millisecond
		cfg.Peers = map[ids.NodeID]string{1: ""}
	})
	connectFakePeer(t, f)
	expect(t, c, "up")
}

type failingListener struct {
	net.Listener
	fail atomic.Int32
}

func (l *failingListener) Accept() (net.Conn, error) {
	if l.fail.Add(-1) >= 0 {
		return nil, errors.New("too many open files")
	}
	return l.Listener.Accept()
}

// K3: the sender may reuse its buffer after Down, and the new contents never reach the peer.
func TestSourceAfterDown(t *testing.T) {
	for _, secure := range []func(cfg *Config){defaultConfig, func(cfg *Config) { cfg.Secure = wrapConn }} {
		src, mem := make([]byte, 1<<20), fabric.Alloc(1<<20)
		downs, ups := [3]chan struct{}{1: make(chan struct{}, 10), 2: make(chan struct{}, 10)}, make(chan struct{}, 10)
		all := startCluster(t, 2, func(cfg *Config) {
			secure(cfg)
			cfg.Events.Up = func(ids.NodeID) { ups <- struct{}{} }
			cfg.Events.Down = func(ids.NodeID, error) {
				if cfg.Self == 1 {
					for i := range src {
						src[i] = 0xff
					}
				}
				downs[cfg.Self] <- struct{}{}
			}
		})
		for round := range 10 {
			await(t, "Up", ups)
			await(t, "Up", ups)
			id := fabric.RegionID(round)
			clear(src)
			all[2].Register(id, mem)
			for range 30 {
				all[1].Write(2, id, 0, src)
				all[1].Flush()
			}
			breakLink(all[1], 2)
			await(t, "Down at the sender", downs[1])
			await(t, "Down at the receiver", downs[2])
			all[2].Deregister(id)
			for i, b := range mem {
				if b != 0 {
					t.Fatalf("K3: round %d: byte %d was written to the source after Down, and arrived", round, i)
				}
			}
		}
	}
}

// Drained is called when no input is pending, and Wake when there may be more.
func TestDrained(t *testing.T) {
	drained, woken := make(chan struct{}, 1000), make(chan struct{}, 1000)
	one, two, _ := startPair(t, func(cfg *Config) {
		cfg.Events.Wake = func() { woken <- struct{}{} }
		cfg.Events.Drained = func() { drained <- struct{}{} }
	})
	two.Register(1, fabric.Alloc(1<<20))
	one.WriteWords(2, 1, 0, make([]uint64, 8))
	one.Flush()
	await(t, "Drained after a few bytes", drained)
	if len(woken) > 0 {
		t.Error("Wake after a few bytes")
	}
	for range 4 * readBufferSize / copyMax { // small writes, which are read into the buffer
		one.Write(2, 1, 0, make([]byte, copyMax))
	}
	one.Flush()
	await(t, "Wake during a burst", woken)
	await(t, "Drained after a burst", drained)
}

// Data flushed before Close arrives even if the writer goroutine is still sending it.
func TestCloseSendsFlushedData(t *testing.T) {
	for _, secure := range []bool{false, true} {
		one, two := make(chan string, 100), make(chan string, 100)
		all := startCluster(t, 2, func(cfg *Config) {
			if secure {
				cfg.Secure = wrapConn
			}
			cfg.Events = trace(map[ids.NodeID]chan string{1: one, 2: two}[cfg.Self])
		})
		all[2].Register(1, fabric.Alloc(1<<20))
		expect(t, one, "up")
		expect(t, two, "up")
		all[1].Write(2, 1, 0, make([]byte, 1<<20))
		all[1].Flush()
		all[1].Send(2, []byte("goodbye"))
		all[1].Flush()
		if err := all[1].closeWithin(time.Minute); err != nil { // a busy machine may need more than lingerTimeout
			t.Fatal(err)
		}
		expect(t, two, "goodbye", "down")
	}
}

// A peer's final messages are delivered even if writes to it already fail.
func TestReadAfterWriteError(t *testing.T) {
	c, hold := make(chan string, 100), make(chan struct{})
	f := startSingle(t, func(cfg *Config) {
		cfg.Events = trace(c)
		cfg.Events.Message = func(_ ids.NodeID, msg []byte) {
			c <- string(msg)
			<-hold
		}
	})
	nc := connectFakePeer(t, f)
	expect(t, c, "up")
	send := func(text string) {
		var frame [headerSize]byte
		header{kind: frameMessage, size: len(text)}.put(frame[:])
		if _, err := nc.Write(append(frame[:], text...)); err != nil {
			t.Fatal(err)
		}
	}
	send("hello")
	expect(t, c, "hello")
	send("goodbye")
	f.Send(1, []byte("left unread, so that the close causes a reset"))
	f.Flush()
	_ = nc.Close()
	link := f.peer(1).conn
	for range 2 { // the first write may still succeed
		f.Send(1, []byte("undeliverable"))
		f.Flush()
	}
	for n := 0; len(link.kick) > 0 || n < 1000; n++ {
		runtime.Gosched() // let the writer goroutine hit the error
	}
	close(hold)
	expect(t, c, "goodbye", "down")
}

// Nodes on one machine connect over a Unix socket if there is one, and over TCP otherwise.
func TestLocalLink(t *testing.T) {
	l, err := Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	address := l.Addr().String()
	for _, want := range []string{"unix", "tcp"} {
		if want == "tcp" { // close only the Unix listener
			if err := l.(*dualListener).local.Close(); err != nil {
				t.Fatal(err)
			}
		}
		incoming := make(chan net.Conn, 1)
		go func() {
			for {
				nc, err := l.Accept()
				if err == nil {
					incoming <- nc
					return
				}
			}
		}()
		client, err := Dial(t.Context(), address)
		if err != nil {
			t.Fatal(err)
		}
		nc := await(t, "a connection", incoming)
		if client.RemoteAddr().Network() != want || nc.LocalAddr().Network() != want {
			t.Errorf("connected over %s, want %s", client.RemoteAddr().Network(), want)
		} else if err := errors.Join(client.Close(), nc.Close()); err != nil {
			t.Error(err)
		}
	}
	for address, want := range map[string]bool{
		"127.0.0.1:7940": true, "[::1]:7940": true, "10.0.0.1:7940": false, "localhost:7940": false, "": false,
	} {
		if _, local := localName(address); local != want {
			t.Errorf("localName(%q) returned ok = %v", address, local)
		}
	}
}

// A hung peer is never reported as fabric.ErrPeerClosed.
func TestHungPeerIsNotReportedClosed(t *testing.T) {
	for _, secure := range []bool{false, true} {
		var downs []chan error
		for range 8 { // the kernel may report the timeout to either the writer or the reader
			up, down := make(chan struct{}, 1), make(chan error, 1)
			f := startSingle(t, func(cfg *Config) {
				cfg.DeadAfter = time.Second
				if secure {
					cfg.Secure = wrapConn
				}
				cfg.Events.Up = func(ids.NodeID) { up <- struct{}{} }
				cfg.Events.Down = func(_ ids.NodeID, err error) { down <- err }
			})
			connectFakePeer(t, f) // the fake peer never reads
			await(t, "up", up)
			for range 8 {
				f.Send(1, make([]byte, 1<<20))
				f.Flush()
			}
			downs = append(downs, down)
		}
		for _, down := range downs {
			if err := await(t, "down", down); errors.Is(err, fabric.ErrPeerClosed) {
				t.Errorf("secure %v: hung peer reported as: %v", secure, err)
			}
		}
	}
}
