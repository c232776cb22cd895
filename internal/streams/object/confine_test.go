package object

import (
	"context"
	"encoding/binary"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/hub"
	"dfs/internal/streams/session"
	"dfs/shards/router/routertest"
)

// A target is a node with the objects "mine" and "other", and a client that may use "m*".
type target struct {
	*testing.T
	dial      session.Dialer
	host      *Node
	objects   map[string]*Object
	trusted   session.Session
	confined  session.Session
	revoked   atomic.Bool
	wasted    atomic.Int32 // calls of Rights.Wasted
	afterCall func()       // runs when a call of the client has returned; may be nil
}

// hooked is the session below target.confined.
type hooked struct {
	session.Session
	target *target
}

func (h hooked) Call(ctx context.Context, to streams.MemberID, request []byte) ([]byte, error) {
	if h.target.afterCall != nil {
		defer h.target.afterCall()
	}
	return h.Session.Call(ctx, to, request)
}

const countMethod Method = 7

// maxWasted is how many useless operations the client of a target may have logged.
const maxWasted = 100

func newTarget(t *testing.T) *target {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 2, Groups: 1})
	h := hub.New(hub.Config{Self: 1, Incarnation: 1, Shards: 2, Router: c.Router(1)})
	h.Attach(c.Replica(1))
	g := &target{T: t, dial: h.Dial, host: New(Config{Dial: h.Dial}), objects: map[string]*Object{}}
	t.Cleanup(func() { g.host.Close(); h.Close() })
	typ := &Type{
		Name: "t", New: func() any { return new(byte) }, Snapshot: func(any, io.Writer) error { return nil },
		Updates: map[Method]func(any, Stamp, []byte, []byte) ([]byte, error){
			countMethod: func(state any, _ Stamp, _, buf []byte) ([]byte, error) {
				*state.(*byte)++
				return append(buf, *state.(*byte)), nil
			},
		},
	}
	var err error
	for _, name := range []string{"mine", "other"} {
		g.objects[name], err = g.host.Open(t.Context(), typ, name, Options{})
		g.want("open", err, errs.OK)
	}
	g.trusted, _ = h.Dial(t.Context(), func(context.Context, []byte) ([]byte, error) { return []byte("password"), nil })
	inner, _ := h.Dial(t.Context(), nil)
	rights := Rights{Client: ids.ClientID(1), Objects: []string{"m*"}, Check: func(context.Context) error {
		if g.revoked.Load() {
			return errs.AccessDenied
		}
		return nil
	}}
	rights.Wasted = func() { g.wasted.Add(1) }
	rights.Admit = func() error {
		if g.wasted.Load() >= maxWasted {
			return errs.Unavailable
		}
		return nil
	}
	g.confined = Confine(hooked{inner, g}, rights)
	return g
}

func (g *target) want(what string, err error, kind errs.Kind) {
	g.Helper()
	if errs.KindOf(err) != kind {
		g.Fatalf("%s: got %v, want %v", what, err, kind)
	}
}

func (g *target) submit(s session.Session, op streams.Op, data []byte) error {
	_, err := client.Submit(g.Context(), nil, s, &op, data)
	return err
}

func appendOf(id streams.ID, sender, counter uint64) streams.Op {
	return streams.Op{Code: streams.Append, Stream: id, Sender: sender, Counter: counter, Count: 1}
}

func batchOf(method Method) []byte {
	return streams.AppendMessage(nil, binary.LittleEndian.AppendUint32(nil, uint32(method)))
}

// wantClosed checks that the client can neither read nor change a stream.
func (g *target) wantClosed(id streams.ID, after streams.Position) {
	g.Helper()
	ctx, s := g.Context(), g.confined
	_, err := s.State(ctx, id)
	g.want("State", err, errs.AccessDenied)
	_, err = s.Read(ctx, id, after, true)
	g.want("Read", err, errs.AccessDenied)
	_, err = s.Section(ctx, id, 1, 0)
	g.want("Section", err, errs.AccessDenied)
	_, err = s.Call(ctx, g.trusted.Self(), (&request{verb: verbQuery, stream: id}).encode())
	g.want("Call", err, errs.AccessDenied)
	if g.submit(s, appendOf(id, 5, 1), batchOf(countMethod)) == nil {
		g.Fatalf("the client has appended to %v", id)
	}
}

// OB14
func TestConfinedToItsObjects(t *testing.T) {
	g := newTarget(t)
	g.wantClosed(rosterOf("other"), streams.Position{})
	g.wantClosed(streamOf("other", 0), streams.Position{})

	// A service takes the name of an object that the client has used.
	g.want("append", g.submit(g.confined, appendOf(streamOf("mine", 0), 5, 1), batchOf(countMethod)), errs.OK)
	_, err := g.confined.State(t.Context(), rosterOf("mine"))
	g.want("State", err, errs.OK)
	service := []streams.ID{rosterOf("mine"), streamOf("mine", 0)}
	g.afterCall = func() { // when the host has approved a batch
		g.afterCall = nil
		g.objects["mine"].Close()
		g.want("delete", g.host.Delete(t.Context(), "mine"), errs.OK)
		for _, id := range service {
			create := streams.Op{Code: streams.Create, Stream: id, Spec: []byte(`{"kind":"service"}`)}
			g.want("create", g.submit(g.trusted, create, nil), errs.OK)
		}
	}
	late := appendOf(streamOf("mine", 0), 6, 1)
	g.want("a late append", g.submit(g.confined, late, batchOf(countMethod)), errs.NotFound)
	for _, id := range service {
		start, _ := g.trusted.Head(t.Context(), id, 0)
		g.want("append", g.submit(g.trusted, appendOf(id, 9, 1), []byte("\x08password")), errs.OK)
		g.wantClosed(id, start)
	}
}

// OB14
func TestConfinedToCalls(t *testing.T) {
	g, ctx, id := newTarget(t), t.Context(), streamOf("mine", 0)
	for _, stream := range []streams.ID{rosterOf("mine"), id} {
		for _, code := range []streams.Code{
			streams.Join, streams.Update, streams.Leave, streams.Section, streams.Trim, streams.Delete,
		} {
			op := streams.Op{Code: code, Stream: stream, Member: g.confined.Self()}
			g.want(code.String(), g.submit(g.confined, op, nil), errs.AccessDenied)
		}
	}
	g.want("create", g.submit(g.confined, *spec{Shards: 1}.op("more"), nil), errs.AccessDenied)
	createShard := streams.Op{Code: streams.Create, Stream: streamOf("mine", 1)}
	g.want("create a shard", g.submit(g.confined, createShard, nil), errs.NotFound)
	view := appendOf(rosterOf("mine"), 5, 1)
	view.Volatile = true
	g.want("append to the roster", g.submit(g.confined, view, batchOf(countMethod)), errs.AccessDenied)
	g.want("an unknown update", g.submit(g.confined, appendOf(id, 5, 1), batchOf(countMethod+1)), errs.NotSupported)

	host, _ := g.host.Self(ctx)
	for _, verb := range []verb{verbState, verbCheckedState, verbExport, verbSnapshot} {
		_, err := g.confined.Call(ctx, host, (&request{verb: verb, stream: id}).encode())
		g.want("a snapshot", err, errs.AccessDenied)
	}
	_, err := g.confined.Call(ctx, g.trusted.Self(), (&request{verb: verbQuery, stream: id}).encode())
	g.want("a call to another session", err, errs.Moved)

	// The client uses the ID of another sender, whose batch must not count as a repetition.
	g.want("append", g.submit(g.confined, appendOf(id, 5, 1), batchOf(countMethod)), errs.OK)
	g.want("a repetition", g.submit(g.confined, appendOf(id, 5, 1), batchOf(countMethod+1)), errs.OK)
	g.want("append", g.submit(g.trusted, appendOf(id, 5, 1), batchOf(countMethod)), errs.OK)
	sent, err := g.objects["mine"].Shards()[0].Send(ctx, countMethod, nil)
	g.want("send", err, errs.OK)
	if reply, err := sent.Reply(ctx); err != nil || reply.Data[0] != 3 {
		t.Errorf("the third update has the reply %v, %v", reply, err)
	}

	g.revoked.Store(true)
	g.wantClosed(id, streams.Position{})
}

// node returns another program, whose clock is behind by lag.
func (g *target) node(lag time.Duration) *Node {
	n := New(Config{Dial: g.dial, Physical: func() hlc.Timestamp { return hlc.FromTime(time.Now().Add(-lag)) }})
	g.Cleanup(n.Close)
	return n
}

// OB14: a host of an earlier release joins after the client has begun to send.
func TestConfinedAsksNewHosts(t *testing.T) {
	g, id := newTarget(t), streamOf("mine", 0)
	g.want("an unknown update", g.submit(g.confined, appendOf(id, 5, 1), batchOf(countMethod+1)), errs.NotSupported)
	old := *g.objects["mine"].typ
	old.Updates = nil
	_, err := g.node(0).Open(t.Context(), &old, "mine", Options{})
	g.want("open", err, errs.OK)
	g.want("append", g.submit(g.confined, appendOf(id, 5, 1), batchOf(countMethod)), errs.NotSupported)
}

// OB2, OB12: the last replica of a volatile shard keeps its say in which updates are sent.
func TestLastReplicaStaysInRoster(t *testing.T) {
	g := newTarget(t)
	o, err := g.host.Open(t.Context(), g.objects["mine"].typ, "volatile", Options{Volatile: true})
	g.want("open", err, errs.OK)
	before, _ := g.trusted.Head(t.Context(), rosterOf(o.name), 0)
	o.evict(g.trusted, o.View().Hosts[0], o.shards)
	if after, _ := g.trusted.Head(t.Context(), rosterOf(o.name), 0); after != before {
		t.Error("the host has left the roster")
	}
}

// OB3: the time of queries ascends, whatever the clocks of their hosts say.
func TestTimeOfQueries(t *testing.T) {
	g := newTarget(t)
	typ := *g.objects["mine"].typ
	typ.Timed = map[Method]bool{1: true}
	var last hlc.Timestamp
	typ.Queries = map[Method]func(any, Stamp, []byte, []byte) ([]byte, error){
		1: func(_ any, at Stamp, _, _ []byte) ([]byte, error) {
			if at.Time <= last {
				t.Errorf("%v follows %v", at.Time, last)
			}
			last = at.Time
			return nil, nil
		},
	}
	var shards []*Shard
	for _, lag := range []time.Duration{0, time.Millisecond, 20 * time.Millisecond} {
		o, err := g.node(lag).Open(t.Context(), &typ, "timed", Options{})
		g.want("open", err, errs.OK)
		shards = append(shards, o.shards[0])
	}
	for _, s := range slices.Repeat(shards, 10) {
		_, err := s.Query(t.Context(), Query{Method: 1})
		g.want("query", err, errs.OK)
	}
}

// A caller pays for each operation that adds nothing to its object, and for no other.
func TestConfinedPaysForWaste(t *testing.T) {
	g, id := newTarget(t), streams.ID{Name: "mine", Shard: 1}
	for counter := range uint64(2 * maxWasted) {
		g.want("an update", g.submit(g.confined, appendOf(id, 1, counter+1), batchOf(countMethod)), errs.OK)
	}
	for range maxWasted / 4 {
		g.want("a repetition", g.submit(g.confined, appendOf(id, 1, 2*maxWasted), batchOf(countMethod)), errs.OK)
		g.want("a gap", g.submit(g.confined, appendOf(id, 2, 5), batchOf(countMethod)), errs.Stale)
		confirm := streams.Op{Code: streams.Confirm, Stream: id, Sender: 1, Counter: 1}
		g.want("a confirmation", g.submit(g.confined, confirm, nil), errs.OK)
		if g.submit(g.confined, appendOf(id, 3, 1), batchOf(countMethod+1)) == nil {
			t.Fatal("an unknown method was accepted")
		}
	}
	g.want("one more", g.submit(g.confined, appendOf(id, 1, 1), batchOf(countMethod)), errs.WouldBlock)
}
