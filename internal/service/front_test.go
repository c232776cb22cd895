package service

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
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
	f, err := listen(&Config{
		Listen: "127.0.0.1:0", Timeout: timeout, ClientBuffer: 32 << 20, Logger: slog.New(slog.DiscardHandler),
	})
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

// SV6
func TestSlowClientIsClosedInOrder(t *testing.T) {
	b := newBench(t, time.Minute)
	conn, reply := b.dial(), large()
	id := b.next(order.Open).Conn
	for range 4 {
		b.stage(id, reply, false)
		b.flush()
	}
	b.next(order.Close)
	if n, _ := io.Copy(io.Discard, conn); n >= int64(2*len(reply)) {
		t.Errorf("the client got %d bytes", n)
	}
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

func FuzzSpec(f *testing.F) {
	f.Add([]byte(`{"kind":"service","identity":{"arguments":"-t 4"},"skip":[1]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if s, err := decodeSpec("name", data); err == nil && s.Kind != specKind {
			t.Errorf("%q is accepted", data)
		}
		readHeader(bytes.NewReader(data))
	})
}
