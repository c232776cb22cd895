package clientlink

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/rpc"
)

var errDone = errors.New("the test is over")

// pair returns both ends of a TCP connection. With wrapped, the first end hides its socket as TLS
// does.
func pair(t *testing.T, wrapped bool) (*Conn, *Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	near, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	far, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if wrapped {
		near = struct{ net.Conn }{near}
	}
	a, b := NewConn(near), NewConn(far)
	t.Cleanup(func() { a.Close(errDone); b.Close(errDone) })
	return a, b
}

// CL2: frames of all sizes keep their order across direct writes, partial writes and the queue.
// A message is released only when it has been written or copied.
func TestOrder(t *testing.T) {
	buffers.Poison()
	const frames = 600
	body := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, i*i*7919%(batchSize+20000)) }
	for _, wrapped := range []bool{false, true} {
		a, b := pair(t, wrapped)
		for i := range frames {
			if i%3 == 0 {
				a.Send(KindRouter, body(i))
			} else {
				a.SendMessage(buffers.Own(body(i)))
			}
			a.Tick()
			a.Tick()
		}
		for i := range frames {
			if kind, got, err := b.Receive(); err != nil || kind != KindRouter || !bytes.Equal(got, body(i)) {
				t.Fatalf("frame %d: kind %q, %d bytes, %v", i, kind, len(got), err)
			}
		}
		a.AwaitRoom()
	}
}

// CL1: a peer that does not read loses its connection, and does not block the sender.
func TestPeerDoesNotRead(t *testing.T) {
	a, _ := pair(t, false)
	a.limit = 1 << 20
	for range 1024 {
		a.Send(KindRouter, make([]byte, 60<<10))
	}
	if _, _, err := a.Receive(); errs.KindOf(err) != errs.Unavailable {
		t.Errorf("got %v, want a closed connection", err)
	}
}

func TestSilence(t *testing.T) {
	a, b := pair(t, false)
	for range 3 {
		if a.Tick() != 0 {
			t.Fatal("the peer is blamed while the owner does not read")
		}
	}
	go a.Receive()
	for a.Tick() < 4*Interval {
	}
	b.Tick()
	for a.silence.Load() != 0 { // the heartbeat resets it
	}
}

// CL3.
func FuzzRead(f *testing.F) {
	f.Add(appendFrame(nil, KindHello, rpc.Marshal(Hello{Build: dataformat.Self(), Action: Enroll, Token: "dfsc_"})))
	f.Add(appendFrame(nil, KindWelcome, rpc.Reply(Welcome{Node: 1}, nil)))
	f.Add([]byte{byte(KindHello), 255, 255, 255, 255})
	f.Fuzz(func(t *testing.T, b []byte) {
		if hello, err := ReadHello(bytes.NewReader(b), dataformat.Current); err == nil {
			_ = hello.Check()
		}
		_, _ = Greet(struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(b), io.Discard}, Hello{})
	})
}

// Requests run side by side. A handler ends when its caller gives up, and a call when the connection ends.
func TestCalls(t *testing.T) {
	const zeros rpc.Method[int, []byte] = "zeros"
	client, node := pair(t, false)
	mux, entered, canceled := rpc.Mux{}, make(chan struct{}), make(chan struct{})
	zeros.Handle(mux, func(ctx context.Context, n int) ([]byte, error) {
		if n >= 0 {
			return make([]byte, n), nil
		}
		entered <- struct{}{}
		<-ctx.Done()
		canceled <- struct{}{}
		return nil, ctx.Err()
	})
	go node.Serve(t.Context(), mux.Serve, nil)
	go client.Receive()
	block := func(ctx context.Context) <-chan error {
		failed := make(chan error, 1)
		go func() { _, err := zeros.Call(ctx, client.Call, -1); failed <- err }()
		<-entered
		return failed
	}
	ctx, cancel := context.WithCancel(t.Context())
	abandoned, cutOff := block(ctx), block(t.Context())
	cancel()
	<-canceled
	if err := <-abandoned; errs.KindOf(err) != errs.Interrupted {
		t.Errorf("a canceled call: %v", err)
	}
	if _, err := zeros.Call(t.Context(), client.Call, bodyLimits[KindReply]); errs.KindOf(err) != errs.TooLarge {
		t.Errorf("a reply beyond the limit: %v", err)
	}
	if _, err := client.Call(t.Context(), make([]byte, bodyLimits[KindRequest])); errs.KindOf(err) != errs.TooLarge {
		t.Errorf("a request beyond the limit: %v", err)
	}
	for n := range 2 * MaxRequests {
		if b, err := zeros.Call(t.Context(), client.Call, n); err != nil || len(b) != n {
			t.Fatalf("got %d bytes, %v; want %d", len(b), err, n)
		}
	}
	node.Close(errs.Busy)
	<-canceled
	if err := <-cutOff; errs.KindOf(err) != errs.Unavailable {
		t.Errorf("a call whose connection has ended: %v", err)
	}
}

// Close cancels the handlers even while Serve waits for a free slot, and so reads no frames.
func TestCloseEndsBusyServer(t *testing.T) {
	const wait rpc.Method[rpc.None, rpc.None] = "wait"
	client, node := pair(t, false)
	mux := rpc.Mux{}
	entered := make(chan struct{}, MaxRequests+1)
	wait.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		entered <- struct{}{}
		<-ctx.Done()
		return none, ctx.Err()
	})
	for id := range uint64(MaxRequests + 1) {
		_, _ = wait.Call(t.Context(), func(_ context.Context, request []byte) ([]byte, error) {
			client.Send(KindRequest, withID(id, request))
			return nil, errDone
		}, rpc.None{})
	}
	served := make(chan error)
	go func() { served <- node.Serve(t.Context(), mux.Serve, nil) }()
	for range MaxRequests {
		<-entered
	}
	node.Close(errDone)
	if err := <-served; err != errDone || len(entered) > 0 {
		t.Errorf("Serve returns %v, and has started %d handlers after Close", err, len(entered))
	}
}

// Every version of dfs must understand these bytes, so they do not change with the data format.
func TestRefusalOfAnotherFormatIsStable(t *testing.T) {
	const body = "\xa2\x65Build\xa2\x67release\x61r\x67formats\xa2\x66oldest\x01\x66newest\x02" +
		"\x66Action\x07" // the Action has another type
	_, err := ReadHello(strings.NewReader("C\x33\x00\x00\x00"+body), dataformat.Current)
	if errs.KindOf(err) != errs.NotSupported || !strings.Contains(err.Error(), "runs dfs r (data formats 1 to 2)") {
		t.Errorf("the node: %v", err)
	}
	const refusal = "W\x1c\x00\x00\x00\xa1\x65Error\xa3\x64Kind\x11\x64Text\x61t\x64Hint\x61h"
	err = hint.Add(&rpc.Error{Kind: errs.NotSupported, Text: "t"}, "h")
	if got := appendFrame(nil, KindWelcome, rpc.Reply(nil, err)); string(got) != refusal {
		t.Errorf("the refusal is %q, want %q", got, refusal)
	}
}
