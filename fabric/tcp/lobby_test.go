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

	"dfs/fabric"
	"dfs/ids"
)

// from connects to f from an address of this machine.
func from(t *testing.T, f *Fabric, address string) *net.TCPConn {
	t.Helper()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}}
	nc, err := d.Dial("tcp", f.cfg.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nc.Close() })
	return nc.(*net.TCPConn)
}

// hello begins a handshake as node 1, and returns what ends it.
func hello(t *testing.T, nc net.Conn) (ready func()) {
	t.Helper()
	if err := writeGreeting(nc, greeting{shakeHello, 1, 5, nil}); err != nil {
		t.Fatal(err)
	}
	if g, err := readGreeting(nc); err != nil || g.kind != shakeHello {
		t.Fatalf("answered %+v, %v", g, err)
	}
	return func() {
		if err := writeGreeting(nc, greeting{shakeReady, 1, 5, nil}); err != nil {
			t.Fatal(err)
		}
	}
}

// K6: however many connections do not say who they are, a peer comes in.
func TestCrowd(t *testing.T) {
	a := newAuthority(t)
	for _, encrypted := range []bool{false, true} {
		for what, say := range map[string]string{
			"silent": "", "half a greeting": "dfsF\x01\x01\x05\x00\x01\x00\x00\x00\x05\x00\x00\x00a", "half a TLS record": "\x16\x03\x01\x02\x00\x01",
			"nonsense": "GET / HTTP/1.1\r\nHost: a\r\n\r\n", "reset": "reset",
		} {
			t.Run(fmt.Sprintf("%s, encrypted %v", what, encrypted), func(t *testing.T) {
				ups := make(chan struct{}, 1)
				var theirs Config
				f := alone(t, func(cfg *Config) {
					cfg.HandshakeTimeout = time.Hour // nobody is saved by that
					cfg.Events = fabric.Events{Up: func(ids.NodeID) { ups <- struct{}{} }}
					if encrypted {
						a.secure(cfg, 5)
						a.secure(&theirs, 1)
					}
				})
				for range 2 * lobbySize {
					nc := from(t, f, "127.0.0.1")
					_, _ = io.WriteString(nc, say)
					if say == "reset" {
						_ = nc.SetLinger(0)
						_ = nc.Close()
					}
				}
				var nc net.Conn = from(t, f, "127.0.0.1")
				if encrypted {
					var err error
					if nc, err = theirs.Secure(t.Context(), nc, 5); err != nil {
						t.Fatal(err)
					}
				}
				hello(t, nc)()
				await(t, "Up", ups)
				f.lobby.mu.Lock()
				defer f.lobby.mu.Unlock()
				if n := len(f.lobby.waiting); n > lobbySize {
					t.Errorf("K6: %d wait", n)
				}
			})
		}
	}
}

// K6: who opens many connections pushes out his own, not that of a peer at another machine which is slow.
func TestCrowdOfOneMachine(t *testing.T) {
	ups := make(chan struct{}, 1)
	f := alone(t, func(cfg *Config) {
		cfg.HandshakeTimeout = time.Hour
		cfg.Events = fabric.Events{Up: func(ids.NodeID) { ups <- struct{}{} }}
	})
	ready := hello(t, from(t, f, "127.0.0.2"))
	var crowd []net.Conn
	for range 2 * lobbySize {
		crowd = append(crowd, from(t, f, "127.0.0.1"))
	}
	if n, err := crowd[lobbySize].Read(make([]byte, 1)); err == nil { // the last one that had to go
		t.Fatalf("got %d bytes", n)
	}
	ready()
	await(t, "Up", ups)
}

// Strangers do not fill the log, whatever they think up.
func TestTroubleWithStrangers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l lobby
		count := func() (n int) {
			for i := range 1000 {
				for _, text := range []string{"ends at port " + fmt.Sprint(i), "nonsense"} {
					if l.news(errors.New(text)) {
						n++
					}
				}
			}
			return n
		}
		if n := count(); n != 2 {
			t.Errorf("two reasons make %d lines", n)
		}
		for i := range 1000 {
			l.news(errors.New(strings.Repeat("a", i)))
		}
		if len(l.told) > tellMost {
			t.Errorf("%d are remembered", len(l.told))
		}
		time.Sleep(tellAgain)
		if n := count(); n != 2 {
			t.Errorf("after a while there are %d more", n)
		}
	})
}

// Peers that are added before Start are dialled from then on. Without it, nobody is there who would read what they send, or end.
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
	if addr := await(t, "a try", dialled); addr != "eight" {
		t.Errorf("dialled %s", addr)
	}
	if err := f.Close(); err != nil || len(dialled) != 0 {
		t.Errorf("%v, %d more dialled", err, len(dialled))
	}
}
