package service

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"dfs/internal/service/order"
)

// A bench runs a front, and plays its stream and server.
type bench struct {
	*front
	t       *testing.T
	link    *link
	batches chan []byte
}

func newBench(t *testing.T, timeout time.Duration) *bench {
	return startBench(t, Config{Timeout: timeout, ClientBuffer: 64 << 20})
}

func startBench(t *testing.T, cfg Config) *bench {
	cfg.Listen, cfg.Logger = "127.0.0.1:0", slog.New(slog.DiscardHandler)
	f, err := listen(&cfg, "generic")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stopped := t.Context(), make(chan struct{})
	b := &bench{front: f, t: t, batches: make(chan []byte, 1)}
	b.link = &link{
		ctx: ctx, lost: ctx.Done(), executed: make(chan struct{}, 1), done: make(chan struct{}),
		submit: func(events []byte) { b.batches <- bytes.Clone(events) },
	}
	go func() { f.run(ctx.Done()); close(stopped) }()
	t.Cleanup(func() { <-stopped; f.close() })
	f.links <- b.link
	return b
}

func (b *bench) dial() *net.TCPConn {
	conn, err := net.Dial("tcp", b.address)
	if err != nil {
		b.t.Fatal(err)
	}
	context.AfterFunc(b.t.Context(), func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(time.Minute))
	return conn.(*net.TCPConn)
}

// next executes batches until one has an event, which must be the given one.
func (b *bench) next(want order.Action) order.Event {
	b.t.Helper()
	for {
		batch := <-b.batches
		b.link.executed <- struct{}{}
		for e := range order.Events(batch) {
			if e.Action != want {
				b.t.Fatalf("event %+v, want action %d", e, want)
			}
			return e
		}
	}
}

func (b *bench) expectAll(conn net.Conn, want []byte) {
	b.t.Helper()
	if got, err := io.ReadAll(conn); err != nil || !bytes.Equal(got, want) {
		b.t.Fatalf("the client has read %d bytes, want %d: %v", len(got), len(want), err)
	}
}

// large returns a reply that no socket buffers.
func large() []byte { return bytes.Repeat([]byte("0123456789abcdefg"), 1<<20) }

// SV5
func TestHalfClosedClientGetsReplies(t *testing.T) {
	b := newBench(t, time.Minute)
	conn, reply := b.dial(), large()
	conn.Write([]byte("request"))
	conn.CloseWrite()
	id := b.next(order.Open).Conn
	b.next(order.Data)
	b.next(order.Close)
	b.stage(id, reply[:len(reply)-5], false)
	b.flush()
	b.stage(id, reply[len(reply)-5:], true)
	b.flush()
	b.expectAll(conn, reply)
}

// SV5: unread input does not reset the connection. SV1: what was not flushed is never sent.
func TestFinishKeepsFlushedReplies(t *testing.T) {
	b := newBench(t, time.Minute)
	conn, reply := b.dial(), large()
	<-b.batches // the front now reads nothing
	conn.Write([]byte("unread"))
	b.stage(1, reply, false)
	b.flush()
	b.stage(1, []byte("not durable"), false)
	b.finishUpTo(1)
	b.flush()
	b.expectAll(conn, reply)
}

// SV5, SV6: the server gets credit only as the client reads, and sees the end of the input only when
// it has credit left, and so nothing more to write.
func TestCreditFollowsTheClient(t *testing.T) {
	const limit = 64 << 10
	b := startBench(t, Config{Timeout: time.Minute, ClientBuffer: limit})
	conn, reply := b.dial(), large()
	conn.CloseWrite()
	received := make(chan []byte)
	var id uint64
	for rest, credit := reply, 0; id == 0 || b.hasClients(); b.link.executed <- struct{}{} {
		for e := range order.Events(<-b.batches) {
			if id, credit = e.Conn, credit+int(e.Bytes); e.Action == order.Close && len(rest) > 0 {
				t.Fatalf("the server sees the end of the input with %d bytes to write", len(rest))
			} else if e.Action == order.Close {
				b.stage(id, nil, true)
			} else if e.Action == order.Open {
				go func() { all, _ := io.ReadAll(conn); received <- all }()
			}
		}
		n := min(credit, len(rest))
		b.stage(id, rest[:n], false)
		rest, credit = rest[n:], credit-n
		b.flush()
		b.mu.Lock()
		if c := b.byID[id]; c != nil && len(bytes.Join(c.queue, nil))+credit > limit {
			t.Fatalf("the front holds or awaits more than %d bytes", limit)
		}
		b.mu.Unlock()
	}
	if got := <-received; !bytes.Equal(got, reply) {
		t.Errorf("the client has read %d bytes of %d", len(got), len(reply))
	}
}

// The server's writes to a client that is gone must fail, or it would wait for credit for ever.
func TestLostClientIsReset(t *testing.T) {
	b := newBench(t, time.Minute)
	conn := b.dial()
	b.next(order.Open)
	conn.SetLinger(0)
	conn.Close()
	b.next(order.Reset)
}

// SV6
func TestFastSenderWaits(t *testing.T) {
	b := newBench(t, time.Minute)
	conn := b.dial()
	b.next(order.Open)
	request := bytes.Repeat(large(), 4)
	conn.Write(request[:1]) // there is input even if the deadline passes before the next write begins
	conn.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
	if _, err := conn.Write(request); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a write of 68 MiB that nothing executes: %v", err)
	}
	if n := len(b.next(order.Data).Data); n > maxRead {
		t.Errorf("a batch of %d bytes", n)
	}
}

// SV3: even a client that only listens learns that its copy has stalled.
func TestStallClosesAndRefuses(t *testing.T) {
	b := newBench(t, 100*time.Millisecond)
	conn := b.dial()
	b.next(order.Open)
	b.expectAll(conn, nil)
	b.expectAll(b.dial(), nil)
}

// SV3: the time for which the server waits for a child process does not count.
func TestLongWorkKeepsClients(t *testing.T) {
	b := newBench(t, 20*time.Millisecond)
	b.setWaiting(true)
	conn := b.dial()
	<-b.batches
	time.Sleep(200 * time.Millisecond)
	b.stage(1, []byte("late"), true)
	b.flush()
	b.expectAll(conn, []byte("late"))
}

func FuzzArchive(f *testing.F) {
	dir := f.TempDir()
	var archive bytes.Buffer
	if err := cmp.Or(writeFile(filepath.Join(dir, "file"), strings.NewReader("text")), writeArchive(&archive, dir)); err != nil {
		f.Fatal(err)
	}
	for n := 1; n < archive.Len(); n++ {
		if readArchive(bytes.NewReader(archive.Bytes()[:n]), dir) == nil {
			f.Fatalf("the first %d bytes of %d pass for an archive", n, archive.Len())
		}
	}
	f.Add(archive.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) { readArchive(bytes.NewReader(data), t.TempDir()) })
}

func FuzzSpec(f *testing.F) {
	f.Add([]byte(`{"kind":"service","identity":{"arguments":"-t 4"},"skip":[1]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if s, err := decodeSpec("name", data); err == nil && s.Kind != specKind {
			t.Errorf("%q is accepted", data)
		}
		readHeader(bytes.NewReader(data))
		renumber(io.Discard, bytes.NewReader(data), -1)
		renumber(io.Discard, bytes.NewReader(data), +1)
		offerTLS(bytes.NewBuffer(bytes.Clone(data)), bytes.NewReader(data))
	})
}
