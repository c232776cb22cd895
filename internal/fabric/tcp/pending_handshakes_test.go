package tcp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// dialFrom connects to f from the given local IP address.
func dialFrom(t *testing.T, f *Fabric, address string) *net.TCPConn {
	t.Helper()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}}
	nc, err := d.Dial("tcp", f.cfg.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nc.Close() })
	return nc.(*net.TCPConn)
}

// beginHandshake exchanges Hellos as node 1 and returns a function that sends Ready.
func beginHandshake(t *testing.T, nc net.Conn) (ready func()) {
	t.Helper()
	if err := writeHandshake(nc, handshakeMsg{msgHello, 1, 5, nil}); err != nil {
		t.Fatal(err)
	}
	if msg, err := readHandshake(nc); err != nil || msg.kind != msgHello {
		t.Fatalf("got reply %+v, %v; want Hello", msg, err)
	}
	return func() {
		if err := writeHandshake(nc, handshakeMsg{msgReady, 1, 5, nil}); err != nil {
			t.Fatal(err)
		}
	}
}

// K6: a peer can connect however many unauthenticated connections are open.
func TestConnectionFlood(t *testing.T) {
	a := newAuthority(t)
	for _, encrypted := range []bool{false, true} {
		for what, input := range map[string]string{
			"silent":             "",
			"partial Hello":      "dfsF\x01\x01\x05\x00\x01\x00\x00\x00\x05\x00\x00\x00a",
			"partial TLS record": "\x16\x03\x01\x02\x00\x01",
			"garbage":            "GET / HTTP/1.1\r\nHost: a\r\n\r\n",
			"reset":              "reset",
		} {
			t.Run(fmt.Sprintf("%s, encrypted %v", what, encrypted), func(t *testing.T) {
				ups := make(chan struct{}, 1)
				var peerCfg Config
				f := startSingle(t, func(cfg *Config) {
					cfg.HandshakeTimeout = time.Hour // timeouts must not be what frees a slot
					cfg.Events = fabric.Events{Up: func(ids.NodeID) { ups <- struct{}{} }}
					if encrypted {
						a.secure(cfg, 5)
						a.secure(&peerCfg, 1)
					}
				})
				for range 2 * maxPendingHandshakes {
					nc := dialFrom(t, f, "127.0.0.1")
					_, _ = io.WriteString(nc, input)
					if input == "reset" {
						_ = nc.SetLinger(0)
						_ = nc.Close()
					}
				}
				var nc net.Conn = dialFrom(t, f, "127.0.0.1")
				if encrypted {
					var err error
					if nc, err = peerCfg.Secure(t.Context(), nc, 5); err != nil {
						t.Fatal(err)
					}
				}
				beginHandshake(t, nc)()
				await(t, "Up", ups)
				f.pending.mu.Lock()
				defer f.pending.mu.Unlock()
				if n := len(f.pending.conns); n > maxPendingHandshakes {
					t.Errorf("K6: %d pending handshakes exceed the limit", n)
				}
			})
		}
	}
}

// K6: a host that opens many connections evicts its own, not a slow peer's from another host.
func TestFloodEvictsOwnConnections(t *testing.T) {
	ups := make(chan struct{}, 1)
	f := startSingle(t, func(cfg *Config) {
		cfg.HandshakeTimeout = time.Hour
		cfg.Events = fabric.Events{Up: func(ids.NodeID) { ups <- struct{}{} }}
	})
	ready := beginHandshake(t, dialFrom(t, f, "127.0.0.2"))
	var flood []net.Conn
	for range 2 * maxPendingHandshakes {
		flood = append(flood, dialFrom(t, f, "127.0.0.1"))
	}
	if n, err := flood[maxPendingHandshakes].Read(make([]byte, 1)); err == nil { // the last connection to be evicted
		t.Fatalf("got %d bytes", n)
	}
	ready()
	await(t, "Up", ups)
}

// Unauthenticated clients cannot flood the log, even with varying errors.
func TestHandshakeErrorLogLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pending pendingHandshakes
		count := func() (n int) {
			for i := range 1000 {
				for _, text := range []string{"reset on port " + fmt.Sprint(i), "garbage"} {
					if pending.shouldLog(errors.New(text)) {
						n++
					}
				}
			}
			return n
		}
		if n := count(); n != 2 {
			t.Errorf("two distinct errors produced %d log lines", n)
		}
		for i := range 1000 {
			pending.shouldLog(errors.New(strings.Repeat("a", i)))
		}
		if len(pending.logged) > maxLoggedErrors {
			t.Errorf("%d tracked errors exceed the limit", len(pending.logged))
		}
		time.Sleep(logInterval)
		if n := count(); n != 2 {
			t.Errorf("got %d log lines after logInterval, want 2", n)
		}
	})
}

// Peers added before Start are not dialled until Start, because no poller could serve their
// connections.
func TestAddPeerBeforeStart(t *testing.T) {
	dialled := make(chan string, 1)
	open := func() *Fabric {
		f, err := New(Config{Self: 5, Listener: listen(t, "127.0.0.1:0"), RetryMin: time.Hour, RetryMax: time.Hour,
			Dial: func(_ context.Context, addr string) (net.Conn, error) {
				dialled <- addr
				return nil, io.EOF
			}})
		if err != nil {
			t.Fatal(err)
		}
		for id, addr := range map[ids.NodeID]string{7: "seven", 8: "eight"} {
			if err := f.AddPeer(id, addr); err != nil {
				t.Fatal(err)
			}
		}
		f.RemovePeer(7)
		return f
	}
	f := open()
	if err := f.Close(); err != nil || len(dialled) != 0 {
		t.Errorf("%v, %d dialled before Start", err, len(dialled))
	}
	f = open()
	f.Start()
	if addr := await(t, "a dial attempt", dialled); addr != "eight" {
		t.Errorf("dialled %s", addr)
	}
	if err := f.Close(); err != nil || len(dialled) != 0 {
		t.Errorf("%v, %d more dialled", err, len(dialled))
	}
}
