package socket

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

var (
	log     = streams.ID{Name: "log", Shard: 3} // the only stream of a fakeNode
	missing = streams.ID{Name: "missing"}
	origin  = streams.Position{Time: 1}
)

// A fakeNode has one stream in memory.
type fakeNode struct {
	mu       sync.Mutex
	changed  tasks.Signal
	entries  []streams.Entry
	sessions []*fakeSession
	paused   bool // Submit blocks
	blocked  int  // calls that are waiting
	reads    int  // calls of Read that have succeeded
	eager    bool // of the last Read
}

type fakeSession struct {
	*fakeNode
	self    streams.MemberID
	handler session.Handler
	ctx     context.Context
	close   context.CancelFunc
}

func (n *fakeNode) dial(_ context.Context, handler session.Handler) (session.Session, error) {
	s := &fakeSession{fakeNode: n, handler: handler}
	s.ctx, s.close = context.WithCancel(context.Background())
	n.update(func() {
		s.self = streams.MemberID{Node: 7, Incarnation: 2, Session: uint32(len(n.sessions))}
		n.sessions = append(n.sessions, s)
	})
	return s, nil
}

func (n *fakeNode) update(fn func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	fn()
	n.changed.Broadcast()
}

// await waits until cond holds.
func (n *fakeNode) await(t testing.TB, what string, cond func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	n.mu.Lock()
	defer n.mu.Unlock()
	if (*tasks.Scheduler)(nil).Until(ctx, &n.mu, &n.changed, cond) != nil {
		t.Fatalf("timed out waiting until %s", what)
	}
}

// block is await for the sessions. The caller holds mu.
func (n *fakeNode) block(ctx context.Context, cond func() bool) error {
	n.blocked++
	n.changed.Broadcast()
	defer func() {
		n.blocked--
		n.changed.Broadcast()
	}()
	return (*tasks.Scheduler)(nil).Until(ctx, &n.mu, &n.changed, cond)
}

func (s *fakeSession) Self() streams.MemberID { return s.self }
func (s *fakeSession) Done() <-chan struct{}  { return s.ctx.Done() }
func (s *fakeSession) Close()                 { s.close() }

func position(version int) streams.Position {
	return streams.Position{Version: uint64(version), Time: hlc.Timestamp(version + 1)}
}

func (s *fakeSession) Submit(ctx context.Context, op *streams.Op, data []byte, done func(streams.Result, error)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.block(ctx, func() bool { return !s.paused }); err != nil {
		return err
	}
	if op.Stream != log {
		return hint.Add(errs.New(errs.NotFound, "no such stream"), "create it")
	}
	r := streams.Result{Position: position(len(s.entries) + 1), Prev: position(len(s.entries))}
	e, _ := streams.Delivered(op, &r, bytes.Clone(data))
	s.entries = append(s.entries, e)
	done(r, nil)
	return nil
}

func (s *fakeSession) Read(ctx context.Context, id streams.ID, after streams.Position, eager bool) ([]streams.Entry, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if id != log {
		return nil, errs.New(errs.NotFound, "no such stream")
	}
	s.eager = eager
	if err := s.block(ctx, func() bool { return uint64(len(s.entries)) > after.Version }); err != nil {
		return nil, err
	}
	s.reads++
	rest := s.entries[after.Version:]
	return slices.Clone(rest[:min(len(rest), 4)]), nil
}

func (s *fakeSession) Head(_ context.Context, _ streams.ID, settled hlc.Timestamp) (streams.Position, error) {
	return streams.Position{Version: 9, Time: settled}, nil
}

func (s *fakeSession) CheckTime(_ context.Context, t hlc.Timestamp) error {
	if t == 13 {
		return errs.Invalid
	}
	return nil
}

func (s *fakeSession) State(_ context.Context, id streams.ID) (streams.State, error) {
	return streams.State{Spec: []byte(id.String()), Members: streams.Members{{ID: s.self, Ready: true}}}, nil
}

func (s *fakeSession) Section(_ context.Context, _ streams.ID, at hlc.Timestamp, i uint32) ([]byte, error) {
	return bytes.Repeat([]byte{byte(at)}, min(int(i), streams.MaxData)), nil
}

func (s *fakeSession) Sync(ctx context.Context, _ streams.ID, upTo streams.Position) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.block(ctx, func() bool { return uint64(len(s.entries)) >= upTo.Version })
}

func (s *fakeSession) Local(_ context.Context, all []streams.ID) (local []bool, _ error) {
	for _, id := range all {
		local = append(local, id == log)
	}
	return local, nil
}

func (s *fakeSession) Call(ctx context.Context, to streams.MemberID, request []byte) ([]byte, error) {
	var handler session.Handler
	s.update(func() {
		if int(to.Session) < len(s.sessions) {
			handler = s.sessions[to.Session].handler
		}
	})
	if handler == nil {
		return nil, errs.New(errs.NotSupported, "no handler")
	}
	return handler(ctx, request)
}

// A fixture is a fakeNode behind a socket whose path is too long for a socket address.
type fixture struct {
	*fakeNode
	data   string
	server *Server
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{fakeNode: new(fakeNode), data: filepath.Join(t.TempDir(), strings.Repeat("d", 120))}
	must(t, os.Mkdir(f.data, 0o700))
	var err error
	f.server, err = Serve(f.data, f.dial)
	must(t, err)
	t.Cleanup(func() { f.server.Close() })
	return f
}

func (f *fixture) connect(t testing.TB, handler session.Handler) session.Session {
	s, err := Dialer(f.data)(t.Context(), handler)
	must(t, err)
	t.Cleanup(s.Close)
	return s
}

func appendOp(id streams.ID) *streams.Op {
	return &streams.Op{Code: streams.Append, Stream: id, Sender: 1, Counter: 1, Count: 1}
}

// submit starts an Append, and returns the channel that receives its outcome.
func submit(t testing.TB, s session.Session, id streams.ID, data []byte) <-chan error {
	done := make(chan error, 1)
	must(t, s.Submit(t.Context(), appendOp(id), data, func(_ streams.Result, err error) { done <- err }))
	return done
}

// async runs fn on another goroutine, and returns the channel that receives its error.
func async(fn func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	return done
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantKind(t testing.TB, err error, kind errs.Kind) {
	t.Helper()
	if errs.KindOf(err) != kind {
		t.Fatalf("got error %v, want one of the kind %q", err, kind)
	}
}
