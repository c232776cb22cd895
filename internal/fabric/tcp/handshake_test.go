package tcp

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// await receives from c, or fails the test after a timeout.
func await[T any](t testing.TB, what string, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(20 * time.Second):
		t.Fatalf("timed out waiting for %s", what)
	}
	return v
}

// logBuffer collects log lines.
type logBuffer struct {
	mu    sync.Mutex
	lines bytes.Buffer
	more  chan struct{} // signalled after each line; required by expect
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case l.more <- struct{}{}:
	default:
	}
	return l.lines.Write(p)
}

func (l *logBuffer) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// expect waits until text has been logged.
func (l *logBuffer) expect(t *testing.T, text string) {
	t.Helper()
	for l.count(text) == 0 {
		await(t, "the log line", l.more)
	}
}

func (l *logBuffer) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.lines.String(), text)
}

// A refused node learns the reason. Both nodes log it once regardless of retries, and connect once
// the cause is fixed.
func TestRefusal(t *testing.T) {
	for _, refuser := range []ids.NodeID{1, 2} {
		var logs [3]logBuffer
		var checks atomic.Int32
		var allow atomic.Bool
		reasons, tries, up := make(chan string, 100), make(chan struct{}, 100), make(chan struct{}, 2)
		startCluster(t, 2, func(cfg *Config) {
			cfg.Logger = logs[cfg.Self].logger()
			cfg.Hello = func() []byte { return []byte("hello from " + string(rune('0'+cfg.Self))) }
			cfg.Events.Up = func(ids.NodeID) { up <- struct{}{} }
			if cfg.Self != refuser {
				cfg.Refused = func(peer ids.NodeID, reason string) { reasons <- reason }
				return
			}
			cfg.Check = func(peer ids.NodeID, hello []byte) error {
				if want := "hello from " + string(rune('0'+peer)); string(hello) != want {
					t.Errorf("hello %q, want %q", hello, want)
				}
				if allow.Load() {
					return nil
				}
				n := checks.Add(1)
				tries <- struct{}{}
				return errs.New(errs.Invalid, "clock is off by %d ms", 700+n)
			}
		})
		// the second attempt may overtake the first
		if reason := await(t, "the refusal", reasons); !strings.HasPrefix(reason, "clock is off by 7") {
			t.Errorf("node %d refuses: the reason arrived as %q", refuser, reason)
		}
		for range 5 {
			await(t, "another attempt", tries)
		}
		allow.Store(true)
		await(t, "the first Up", up)
		await(t, "the second Up", up)
		if len(reasons) != 0 {
			t.Errorf("node %d refuses: %d more callbacks", refuser, len(reasons))
		}
		for id := 1; id <= 2; id++ {
			if n := logs[id].count("clock is off by"); n != 1 {
				t.Errorf("node %d refuses: logged %d times by node %d, want once", refuser, n, id)
			}
		}
	}
}

// dialAndHello connects to f without a Fabric, sends a Hello, and returns the reply.
func dialAndHello(t *testing.T, f *Fabric, format byte, from, to ids.NodeID) (net.Conn, handshakeMsg) {
	t.Helper()
	nc, err := net.Dial("tcp", f.cfg.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nc.Close() })
	var b bytes.Buffer
	if err := writeHandshake(&b, handshakeMsg{msgHello, from, to, []byte("fake peer")}); err != nil {
		t.Fatal(err)
	}
	b.Bytes()[4] = format
	if _, err := nc.Write(b.Bytes()); err != nil {
		t.Fatal(err)
	}
	msg, err := readHandshake(nc)
	if err != nil {
		t.Fatal(err)
	}
	return nc, msg
}

// connectFakePeer completes a handshake with f as node 1 and returns the raw connection.
func connectFakePeer(t *testing.T, f *Fabric) net.Conn {
	t.Helper()
	nc, msg := dialAndHello(t, f, handshakeFormat, 1, f.cfg.Self)
	if msg.kind != msgHello {
		t.Fatalf("refused: %s", msg.body)
	}
	if err := writeHandshake(nc, handshakeMsg{msgReady, 1, f.cfg.Self, nil}); err != nil {
		t.Fatal(err)
	}
	return nc
}

// startSingle starts node 5, whose peers 1 and 9 are not running.
func startSingle(t *testing.T, edit func(cfg *Config)) *Fabric {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{
		Self: 5, Peers: map[ids.NodeID]string{1: "", 9: "127.0.0.1:1"}, Listener: l,
		RetryMin: time.Hour, RetryMax: time.Hour,
	}
	edit(&cfg)
	f, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	f.Start()
	t.Cleanup(func() { _ = f.Close() })
	return f
}

// An unacceptable Hello is refused with the reason.
func TestInvalidHello(t *testing.T) {
	f := startSingle(t, func(*Config) {})
	for _, c := range []struct {
		format   byte
		from, to ids.NodeID
		want     string
	}{
		{1, 7, 5, "node 5 does not know node 7: it never joined or was removed"},
		{1, 9, 5, "node 9 must not dial node 5: the lower ID dials"},
		{1, 1, 6, "node 5 answers at the address of node 6"},
		{2, 1, 5, "handshake: node 1 uses format 2, node 5 uses format 1; run the same version on both"},
	} {
		nc, msg := dialAndHello(t, f, c.format, c.from, c.to)
		if msg.kind != msgRefusal || string(msg.body) != c.want {
			t.Errorf("node %d to %d: kind %d, %q, want %q", c.from, c.to, msg.kind, msg.body, c.want)
		}
		if _, err := nc.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("the connection was not closed: %v", err)
		}
	}
	if nc, msg := dialAndHello(t, f, 1, 1, 5); msg.kind != msgHello {
		t.Errorf("a valid peer was refused after the invalid ones: %s", msg.body)
	} else if err := writeHandshake(nc, handshakeMsg{msgRefusal, 1, 5, []byte("no")}); err != nil {
		t.Error(err)
	}
}

// A client that sends nothing, garbage or a partial Hello is disconnected.
func TestHandshakeDeadline(t *testing.T) {
	f := startSingle(t, func(cfg *Config) { cfg.HandshakeTimeout = 30 * time.Millisecond })
	for _, input := range []string{
		"", "dfs", "GET / HTTP/1.1\r\n\r\n....................",
		"dfsF\x01\x01\xff\xff\x01\x00\x00\x00\x05\x00\x00\x00half of it",
	} {
		nc, err := net.Dial("tcp", f.cfg.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(nc, input)
		_ = nc.SetReadDeadline(time.Now().Add(20 * time.Second))
		_, err = io.ReadAll(nc)
		var netErr net.Error
		if errors.As(err, &netErr) && netErr.Timeout() {
			t.Errorf("connection is still open after sending %q", input)
		}
		_ = nc.Close()
	}
}

func FuzzHandshake(f *testing.F) {
	var b bytes.Buffer
	_ = writeHandshake(&b, handshakeMsg{msgHello, 1, 2, []byte("hello")})
	f.Add(b.Bytes())
	f.Fuzz(func(t *testing.T, p []byte) {
		msg, err := readHandshake(bytes.NewReader(p))
		if err != nil {
			return
		}
		var again bytes.Buffer
		if err := writeHandshake(&again, msg); err != nil {
			t.Fatal(err)
		}
		if p[4] == handshakeFormat && !bytes.Equal(again.Bytes(), p[:again.Len()]) {
			t.Errorf("%x was re-encoded as %x", p, again.Bytes())
		}
	})
}

// K4: a malformed frame closes the connection and has no other effect.
func TestMalformedFrame(t *testing.T) {
	downs, ups := make(chan error, 1), make(chan struct{}, 2)
	f := startSingle(t, func(cfg *Config) {
		cfg.Events = fabric.Events{
			Up:   func(ids.NodeID) { ups <- struct{}{} },
			Down: func(_ ids.NodeID, err error) { downs <- err },
		}
	})
	for i, h := range []header{
		{kind: 0}, {kind: 9}, {kind: frameWrite, size: maxPayload + 1},
		{kind: frameWords, size: 12}, {kind: frameWords, off: 4},
		{kind: frameMessage, size: fabric.MaxMessage + 1}, {kind: frameMessage, region: 1},
	} {
		nc := connectFakePeer(t, f)
		await(t, "Up", ups)
		var head [headerSize]byte
		h.put(head[:])
		if _, err := nc.Write(head[:]); err != nil {
			t.Fatal(err)
		}
		if err := await(t, "Down", downs); !errors.Is(err, errs.Corrupt) {
			t.Errorf("case %d: %v, want %v", i, err, errs.Corrupt)
		}
	}
	nc := connectFakePeer(t, f)
	await(t, "Up", ups)
	var head [headerSize]byte
	header{kind: frameWrite}.put(head[:])
	head[2] = 1 // a byte that must be zero
	_, _ = nc.Write(head[:])
	if err := await(t, "Down", downs); !errors.Is(err, errs.Corrupt) {
		t.Errorf("reserved byte: %v, want %v", err, errs.Corrupt)
	}
}

// New reports all configuration errors at once.
func TestConfigValidate(t *testing.T) {
	_, err := New(Config{Peers: map[ids.NodeID]string{3: ""}, RetryMin: time.Hour, MaxQueued: 1})
	if err == nil {
		t.Fatal("accepted")
	}
	for _, want := range []string{"Self", "Listener", "peer 3 has no address", "RetryMin", "MaxQueued"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q is missing from the error: %v", want, err)
		}
	}
}

// The encoding of a handshake message matches the documented layout.
func TestHandshakeLayout(t *testing.T) {
	var b bytes.Buffer
	if err := writeHandshake(&b, handshakeMsg{msgHello, 0x01020304, 0x05060708, []byte("abc")}); err != nil {
		t.Fatal(err)
	}
	p := b.Bytes()
	if string(p[:4]) != "dfsF" || p[4] != 1 || p[5] != 1 || binary.LittleEndian.Uint16(p[6:]) != 3 ||
		binary.LittleEndian.Uint32(p[8:]) != 0x01020304 || binary.LittleEndian.Uint32(p[12:]) != 0x05060708 ||
		string(p[16:]) != "abc" {
		t.Errorf("%x", p)
	}
}

// An unreachable peer is logged only once.
func TestUnreachable(t *testing.T) {
	var log logBuffer
	tries := make(chan struct{}, 1000)
	startSingle(t, func(cfg *Config) {
		cfg.Logger = log.logger()
		cfg.RetryMin, cfg.RetryMax = time.Microsecond, time.Millisecond
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			select {
			case tries <- struct{}{}:
			default:
			}
			return nil, errors.New("no route to " + addr)
		}
	})
	for range 20 {
		await(t, "a dial attempt", tries)
	}
	if n := log.count("no route"); n != 1 {
		t.Errorf("logged %d times, want once", n)
	}
}
