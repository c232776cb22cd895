package socket

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/rpc"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
	"dfs/tests/testenv"
)

// SK1
func TestRequests(t *testing.T) {
	f, ctx := newFixture(t), t.Context()
	s := f.connect(t, nil)
	if info, err := os.Stat(filepath.Join(f.data, Name)); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket is %v, %v", info, err)
	}
	if head, err := s.Head(ctx, log, 55); err != nil || head != (streams.Position{Version: 9, Time: 55}) {
		t.Errorf("Head = %v, %v", head, err)
	}
	if state, err := s.State(ctx, log); err != nil || string(state.Spec) != "log/3" || state.Members[0].ID != s.Self() {
		t.Errorf("State = %v, %v", state, err)
	}
	section, err := s.Section(ctx, log, 5, streams.MaxData)
	if err != nil || !bytes.Equal(section, bytes.Repeat([]byte{5}, streams.MaxData)) {
		t.Errorf("Section = %d bytes, %v", len(section), err)
	}
	if local, err := s.Local(ctx, []streams.ID{missing, log}); err != nil || !slices.Equal(local, []bool{false, true}) {
		t.Errorf("Local = %v, %v", local, err)
	}
	must(t, s.Sync(ctx, log, origin))
	must(t, s.CheckTime(ctx, 12))
	wantKind(t, s.CheckTime(ctx, 13), errs.Invalid)

	err = <-submit(t, s, missing, nil)
	if wantKind(t, err, errs.NotFound); err.Error() != "no such stream" || hint.Of(err) != "create it" {
		t.Errorf("got error %q with the hint %q", err, hint.Of(err))
	}
	_, err = s.Read(ctx, missing, origin, false)
	wantKind(t, err, errs.NotFound)
	_, err = s.Read(ctx, streams.ID{Name: "no/name"}, origin, false)
	wantKind(t, err, errs.Invalid)
	wantKind(t, <-submit(t, s, streams.ID{}, nil), errs.Invalid)
	wantKind(t, s.Submit(ctx, appendOp(log), make([]byte, maxBody), nil), errs.TooLarge)
	must(t, <-submit(t, s, log, nil))
}

// SK1: operations keep their order whether or not the node blocks them, and each reader sees all of
// them, through many renewals of its credit.
func TestOrder(t *testing.T) {
	const count = 1000
	f, random := newFixture(t), testenv.Rand(t)
	s := f.connect(t, nil)
	follow := func() error {
		for at := origin; at.Version < count; {
			entries, err := s.Read(t.Context(), log, at, at.Version%3 == 0)
			if err != nil {
				return err
			}
			for _, e := range entries {
				if e.Prev != at || binary.LittleEndian.Uint64(e.Data) != e.Version {
					return errs.New(errs.Corrupt, "entry %v with data %v follows %v", e.Position, e.Data[:8], at)
				}
				at = e.Position
			}
		}
		return nil
	}
	waits := []<-chan error{async(follow), async(follow)}
	data := make([]byte, streams.MaxData)
	for i := range uint64(count) {
		size := 8 + random.IntN(20000)
		if i%200 == 0 {
			size = len(data)
		}
		f.update(func() { f.paused = i%100 > 80 && i < count-1 })
		binary.LittleEndian.PutUint64(data, i+1)
		waits = append(waits, submit(t, s, log, data[:size]))
	}
	for _, done := range waits {
		must(t, <-done)
	}
}

// SK1, SK3: a blocked Submit holds up neither other requests nor the caller's context.
func TestBackpressure(t *testing.T) {
	f := newFixture(t)
	s := f.connect(t, nil)
	f.update(func() { f.paused = true })
	data := make([]byte, streams.MaxData)
	var waits []<-chan error
	for range maxLoad/streams.MaxData - 1 {
		waits = append(waits, submit(t, s, log, data))
	}
	_, err := s.Head(t.Context(), log, 0)
	must(t, err)
	wantKind(t, s.Submit(expired, appendOp(log), data, nil), errs.Interrupted)
	f.update(func() { f.paused = false })
	for _, done := range append(waits, submit(t, s, log, data)) {
		must(t, <-done)
	}
}

// SK1
func TestCall(t *testing.T) {
	f := newFixture(t)
	entered, left := make(chan error), make(chan error)
	callee := f.connect(t, func(ctx context.Context, request []byte) ([]byte, error) {
		switch string(request) {
		case "fail":
			return nil, errs.New(errs.Range, "as requested")
		case "block":
			entered <- nil
			<-ctx.Done()
			left <- nil
		}
		return request, nil
	})
	caller := f.connect(t, nil)
	call := func(ctx context.Context, request string) <-chan error {
		return async(func() error {
			response, err := caller.Call(ctx, callee.Self(), []byte(request))
			if err == nil && string(response) != request {
				err = errors.New("wrong response")
			}
			return err
		})
	}
	must(t, <-call(t.Context(), ""))
	must(t, <-call(t.Context(), string(make([]byte, session.MaxCall))))
	wantKind(t, <-call(t.Context(), "fail"), errs.Range)
	_, err := callee.Call(t.Context(), caller.Self(), nil)
	wantKind(t, err, errs.NotSupported)

	ctx, cancel := context.WithCancel(t.Context())
	done := call(ctx, "block")
	<-entered
	cancel()
	<-left
	wantKind(t, <-done, errs.Interrupted)

	done = call(t.Context(), "block")
	<-entered
	callee.Close()
	<-left
	wantKind(t, <-done, errs.Moved)
}

// SK2
func TestEnd(t *testing.T) {
	for name, end := range map[string]func(*fixture, session.Session){
		"client":  func(_ *fixture, s session.Session) { s.Close() },
		"session": func(f *fixture, _ session.Session) { f.sessions[0].Close() },
		"server":  func(f *fixture, _ session.Session) { f.server.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			s := f.connect(t, nil)
			f.update(func() { f.paused = true })
			read := func() error {
				_, err := s.Read(t.Context(), log, origin, false)
				return err
			}
			waits := []<-chan error{
				submit(t, s, log, nil), async(read), async(func() error { return s.Sync(t.Context(), log, position(1)) }),
			}
			f.await(t, "all requests wait", func() bool { return f.blocked == len(waits) })
			end(f, s)
			for _, done := range append(waits, async(read)) {
				wantKind(t, <-done, errs.Unavailable)
			}
			<-s.Done()
			<-f.sessions[0].Done()
			f.await(t, "no request waits", func() bool { return f.blocked == 0 })
		})
	}
}

// SK5
func TestReadAhead(t *testing.T) {
	f := newFixture(t)
	s := f.connect(t, nil)
	for range 4 * 8 {
		must(t, <-submit(t, s, log, make([]byte, window/8))) // the fake's Read returns half a window
	}
	for _, version := range []int{0, 4} {
		_, err := s.Read(t.Context(), log, position(version), false)
		must(t, err)
	}
	f.await(t, "the credit is used", func() bool { return f.reads >= 3 })

	ctx, cancel := context.WithCancel(t.Context())
	done := async(func() error {
		_, err := s.Read(ctx, log, position(32), false)
		return err
	})
	f.await(t, "the Read waits", func() bool { return f.blocked == 1 })
	cancel()
	wantKind(t, <-done, errs.Interrupted)
	_, err := s.Read(ctx, log, position(32), true)
	wantKind(t, err, errs.Interrupted)
	f.await(t, "the Read is eager", func() bool { return f.eager && f.blocked == 1 })

	s.(*client).sweep()
	s.(*client).sweep()
	f.await(t, "the idle cursor is dropped", func() bool { return f.blocked == 0 })
	if f.reads != 3 {
		t.Errorf("the server read %d times, want 3", f.reads)
	}
}

func encode(k kind, id uint64, parts ...[]byte) []byte {
	return appendFrame(nil, k, id, concat(parts...))
}

var hello = encode(kindHello, 1, encodeHello(dataformat.Self(), true))

func (f *fixture) raw(t testing.TB) *net.UnixConn {
	socket, err := control.Dial(t.Context(), f.data, Name)
	must(t, err)
	t.Cleanup(func() { socket.Close() })
	return socket
}

// SK4
func TestHandshake(t *testing.T) {
	f := newFixture(t)
	socket := f.raw(t)
	later := dataformat.Build{Formats: dataformat.Range{Oldest: dataformat.Current + 1, Newest: dataformat.Current + 1}}
	_, err := socket.Write(encode(kindHello, 1, append(encodeHello(later, true), 9, 9, 9)))
	must(t, err)
	reply, err := readFrame(bufio.NewReader(socket), nil)
	must(t, err)
	wantKind(t, rpc.ParseError(reply.body), errs.NotSupported)

	must(t, f.server.Close())
	_, err = Dialer(f.data)(t.Context(), nil)
	wantKind(t, err, errs.Unavailable)
	f.server, err = Serve(f.data, func(context.Context, session.Handler) (session.Session, error) {
		return nil, errs.New(errs.Unavailable, "starting")
	})
	must(t, err)
	if _, err = Dialer(f.data)(t.Context(), nil); err == nil || err.Error() != "starting" {
		t.Errorf("got error %v, want that of the node", err)
	}
}

// SK3
func TestBadClients(t *testing.T) {
	f := newFixture(t)
	good := f.connect(t, nil)
	var flood []byte
	for id := range uint64(maxLoad/streams.MaxData + 1) {
		op := codec.AppendBytes(nil, appendOp(log).Encode())
		flood = append(flood, encode(kindSubmit, id, op, make([]byte, streams.MaxData))...)
	}
	f.update(func() { f.paused = true })
	for _, input := range [][]byte{
		[]byte("GET / HTTP/1.1\r\n\r\n"), encode(kindRequest, 1), slices.Concat(hello, encode(99, 2)),
		slices.Concat(hello, encode(kindReply, 2)), slices.Concat(hello, flood),
	} {
		socket := f.raw(t)
		_, _ = socket.Write(input)
		_, _ = io.Copy(io.Discard, socket) // until the server hangs up
	}
	f.update(func() { f.paused = false })

	// This client grants unlimited credit and reads nothing.
	for range 40 {
		must(t, <-submit(t, good, log, make([]byte, 1<<20)))
	}
	_, err := f.raw(t).Write(slices.Concat(hello,
		encode(kindFollow, 2, streams.AppendPosition(streams.AppendID(nil, log), origin), []byte{0}),
		encode(kindCredit, 2, binary.AppendUvarint(nil, 1<<30), []byte{0})))
	must(t, err)
	f.await(t, "the server has filled its queue", func() bool { return f.reads >= 2 })
	for range 100 {
		must(t, <-submit(t, good, log, nil))
	}
	must(t, f.server.Close())
	if f.reads > 5 { // two in the kernel, which doubles socketBuffer, and two in the server
		t.Errorf("the server has read %d times 4 MiB for a client that does not read", f.reads)
	}
}

// FuzzServer checks SK3 with any frames after a hello.
func FuzzServer(f *testing.F) {
	id := streams.AppendID(nil, log)
	f.Add(slices.Concat(
		encode(kindFollow, 2, streams.AppendPosition(id, origin), []byte{0}), encode(kindCredit, 2, []byte{9, 1}),
		encode(kindSubmit, 3, codec.AppendBytes(nil, appendOp(log).Encode()), []byte("data")), encode(kindCancel, 2)))
	for _, request := range [][]byte{
		headMethod.Request(headRequest{Stream: log}), stateMethod.Request(log), localMethod.Request([]streams.ID{log}),
		sectionMethod.Request(sectionRequest{log, 1, 2}), syncMethod.Request(syncRequest{log, origin}),
	} {
		f.Add(encode(kindRequest, 2, request))
	}
	f.Add(slices.Concat(encode(kindCall, 2, []byte{7, 2, 1}), encode(kindFailure, 1, rpc.Reply(nil, errs.NotFound))))
	fix := newFixture(f)
	good := fix.connect(f, nil)
	f.Fuzz(func(t *testing.T, input []byte) {
		socket := fix.raw(t)
		go func() {
			_, _ = socket.Write(slices.Concat(hello, input))
			_ = socket.CloseWrite()
		}()
		_, _ = io.Copy(io.Discard, socket)
		_, err := good.Head(t.Context(), log, 0)
		must(t, err)
	})
}

// FuzzClient checks that a Read completes whatever the server sends (SK2).
func FuzzClient(f *testing.F) {
	entry := streams.AppendEntry(nil, &streams.Entry{Position: position(1), Prev: origin, Sender: 1})
	f.Add(slices.Concat(encode(kindEntries, 1, entry, entry), encode(kindFailure, 1, rpc.Reply(nil, errs.NotFound))))
	f.Add(slices.Concat(encode(kindHandle, 1, []byte("x")), encode(kindCancel, 1), encode(kindReply, 1)))
	data := f.TempDir()
	listener, err := control.Listen(data, Name)
	must(f, err)
	defer listener.Close()
	f.Fuzz(func(t *testing.T, input []byte) {
		socket, err := control.Dial(t.Context(), data, Name)
		must(t, err)
		server, _ := listener.Accept()
		go func() {
			defer server.Close()
			_, _ = readFrame(bufio.NewReader(server), nil)
			_, _ = server.Write(input)
		}()
		c := newClient(socket, func(_ context.Context, request []byte) ([]byte, error) { return request, nil })
		go c.run()
		if entries, err := c.Read(t.Context(), log, origin, false); (err == nil) == (len(entries) == 0) {
			t.Errorf("Read = %v, %v", entries, err)
		}
		<-c.Done()
	})
}

// BenchmarkRound measures a Submit, its outcome and the Read of its entry.
func BenchmarkRound(b *testing.B) {
	s := newFixture(b).connect(b, nil)
	data, at := make([]byte, 256), origin
	for b.Loop() {
		done := submit(b, s, log, data)
		entries, err := s.Read(b.Context(), log, at, false)
		must(b, errors.Join(err, <-done))
		at = entries[0].Position
	}
}
