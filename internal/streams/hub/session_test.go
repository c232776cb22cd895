package hub

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
)

func (w *world) durable(g ids.Group) bool {
	p := w.Replica(g).Engine.Progress()
	return p.Durable == p.Version
}

// HB3: an effect in one group is stamped after its cause in another, and sent once that is durable,
// however the session has learned of the cause. The mount does not wait for that.
func TestCausality(t *testing.T) {
	cause, effect := stream(1), stream(2)
	for name, learn := range map[string]func(w *world, read func(*user)) *user{
		"a local read": func(w *world, read func(*user)) *user {
			u := w.dial(2, nil)
			read(u)
			return u
		},
		"a remote read": func(w *world, read func(*user)) *user {
			u := w.dial(4, nil)
			read(u)
			return u
		},
		"a request": func(w *world, read func(*user)) *user {
			caller, u := w.dial(2, nil), w.dial(4, func(context.Context, []byte) ([]byte, error) { return nil, nil })
			read(caller)
			_, err := caller.Call(w.ctx, u.Self(), nil)
			w.check(err)
			return u
		},
		"a response": func(w *world, read func(*user)) *user {
			callee, u := w.dial(2, func(context.Context, []byte) ([]byte, error) { return nil, nil }), w.dial(4, nil)
			read(callee)
			_, err := u.Call(w.ctx, callee.Self(), nil)
			w.check(err)
			return u
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, routertest.Config{Skew: map[ids.Group]time.Duration{2: 400 * time.Millisecond}})
			w.Move(3, 2)
			w.Move(2, 1)
			writer := w.dial(1, nil)
			writer.create(effect, false)
			first := writer.create(cause, false)
			for _, node := range []ids.NodeID{2, 4} { // opening a session syncs
				w.dial(node, nil).state(cause)
			}
			w.Calm(2)
			at := writer.append(cause, false, "cause")
			u := learn(w, func(u *user) { u.expect(cause, first, "cause") })
			if got := u.append(effect, false, "effect"); got.Time <= at.Time || !w.durable(2) {
				t.Errorf("the effect is at %v and its cause at %v, durable: %v", got.Time, at.Time, w.durable(2))
			}

			w.Calm(2)
			writer.append(cause, false, "more")
			u.expect(cause, at, "more")
			if w.writeFile(u.Self().Node, 2); w.durable(2) {
				t.Error("the mount has waited for the group of a stream")
			}
		})
	}
}

// HB3: a node stops if a crash has lost what one of its callers had seen.
func TestLostCause(t *testing.T) {
	w, id := newWorld(t, routertest.Config{}), stream(1)
	w.Move(2, 1)
	caller, u := w.dial(3, nil), w.dial(4, func(context.Context, []byte) ([]byte, error) { return nil, nil })
	caller.create(id, false)
	u.state(id)
	w.Calm(2)
	caller.append(id, false, "lost")
	_, err := caller.Call(w.ctx, u.Self(), nil)
	w.check(err)
	w.LoseTail(2)
	_, err = u.State(w.ctx, id)
	w.want(errs.Unavailable, err)
}

// HB6, RT9 of router
func TestCall(t *testing.T) {
	for _, node := range []ids.NodeID{1, 2} {
		w := newWorld(t, routertest.Config{})
		began, interrupted := make(chan struct{}), make(chan struct{})
		u, callee := w.dial(1, nil), w.dial(node, func(ctx context.Context, request []byte) ([]byte, error) {
			switch string(request) {
			case "fail":
				return nil, errs.New(errs.Busy, "not now")
			case "hang":
				began <- struct{}{}
				<-ctx.Done()
				interrupted <- struct{}{}
				return nil, ctx.Err()
			}
			return append(request, '!'), nil
		})
		call := func(ctx context.Context, request string) ([]byte, error) {
			return u.Call(ctx, callee.Self(), []byte(request))
		}
		hang := func(ctx context.Context, end func(), want errs.Kind) {
			wait := start(func() ([]byte, error) { return call(ctx, "hang") })
			<-began
			end()
			_, err := wait()
			w.want(want, err)
			<-interrupted
		}
		large := strings.Repeat("x", session.MaxCall-1)
		if got, err := call(w.ctx, large); err != nil || string(got) != large+"!" {
			t.Fatalf("the response has %d bytes, %v", len(got), err)
		}
		for _, excess := range []string{"x", "xx"} { // of the response, and of the request
			_, err := call(w.ctx, large+excess)
			w.want(errs.TooLarge, err)
		}
		if _, err := call(w.ctx, "fail"); errs.KindOf(err) != errs.Busy || err.Error() != "not now" {
			t.Fatalf("got the error %v", err)
		}
		for want, to := range map[errs.Kind]streams.MemberID{
			errs.NotSupported: w.dial(node, nil).Self(),
			errs.Moved:        {Node: node, Incarnation: 1, Session: callee.Self().Session},
		} {
			_, err := u.Call(w.ctx, to, nil)
			w.want(want, err)
		}
		_, err := u.Call(w.ctx, streams.MemberID{Node: 9}, nil)
		w.want(errs.Moved, err)

		ctx, cancel := context.WithCancel(w.ctx)
		hang(ctx, cancel, errs.Interrupted)
		if node != 1 {
			hang(w.ctx, func() { w.Reconnect(1, node) }, errs.Moved)
		}
		hang(w.ctx, callee.Close, errs.Moved)
		_, err = call(w.ctx, "late")
		w.want(errs.Moved, err)
	}
}

func (u *user) members(id streams.ID) (all []streams.MemberID) {
	u.t.Helper()
	for _, m := range u.state(id).Members {
		all = append(all, m.ID)
	}
	return all
}

func (u *user) awaitMembers(id streams.ID, want ...*user) {
	u.t.Helper()
	u.eventually("the members leave", func() bool {
		return slices.EqualFunc(u.members(id), want, func(m streams.MemberID, u *user) bool { return m == u.Self() })
	})
}

// HB5: members leave when their session ends, and when their node leaves the view or restarts.
func TestEviction(t *testing.T) {
	w, id := newWorld(t, routertest.Config{}), stream(1)
	w.Move(2, 1)
	u, closed, restarted, absent := w.dial(1, nil), w.dial(4, nil), w.dial(3, nil), w.dial(4, nil)
	u.create(id, true)
	for _, o := range []*user{closed, restarted, absent} {
		o.join(id)
	}
	closed.Close()
	u.awaitMembers(id, u, restarted, absent)
	view := viewOf(1, 2, 3, 4)
	view.Members[2].Incarnation++
	w.hubs[2].OnView(view)
	u.awaitMembers(id, u, absent)
	w.setView(1, 2, 3)
	u.awaitMembers(id, u)
	absent.join(id) // it was on its way
	u.awaitMembers(id, u)
}

// HB5: an operation does not depend on whether the replicas have evicted the dead members yet.
func TestEvictionBeforeOperation(t *testing.T) {
	w := newWorld(t, routertest.Config{})
	dead, u := w.dial(3, nil), w.dial(4, nil)
	for sub := range ids.Subgroup(3) {
		dead.create(stream(sub+1), true)
	}
	w.hubs[4].OnView(viewOf(1, 2, 4)) // the replica has not heard of it
	if r := u.join(stream(1)); r.Epoch != 2 || len(r.Members) != 1 || !r.Members[0].Ready {
		t.Errorf("the result of Join is %+v", r)
	}
	u.do(streams.Op{Code: streams.Create, Stream: stream(2), Volatile: true, Replace: true, Spec: []byte("new")}, nil)
	u.do(streams.Op{Code: streams.Delete, Stream: stream(3)}, nil)
	_, err := u.send(streams.Op{Code: streams.Delete, Stream: stream(1)}, nil)()
	w.want(errs.Busy, err)
}

// HB5: a member of an earlier incarnation is dead even to a node that is alone in the view.
func TestEvictionAfterRestart(t *testing.T) {
	w, id := newWorld(t, routertest.Config{}), stream(1)
	u := w.dial(1, nil)
	u.create(id, false)
	earlier := streams.MemberID{Node: 1, Incarnation: 1, Session: u.Self().Session}
	join := streams.Op{Code: streams.Join, Stream: id, Member: earlier}
	_, err := u.send(join, nil)()
	w.want(errs.Invalid, err)
	call, err := w.hubs[1].submit(w.ctx, &join, nil)
	w.check(err)
	_, err = call.Wait(w.ctx)
	w.check(err)
	u.awaitMembers(id)
}

// HB6 HB7: data waits for the window and other operations do not. Close ends all waiting.
func TestWindowAndClose(t *testing.T) {
	w, id := newWorld(t, routertest.Config{}), stream(1)
	u, batch := w.dial(4, nil), make([]byte, 256<<10)
	first := u.create(id, false)
	reading := u.startRead(id, first, 1)
	w.Hold(4, 1)
	var sent []func() (streams.Result, error)
	for range 3 {
		sent = append(sent, u.send(u.appendOp(id, false), batch))
	}
	op := u.appendOp(id, false)
	w.want(errs.Interrupted, u.Submit(canceled, &op, batch, nil))
	w.check(u.Submit(canceled, &streams.Op{Code: streams.Trim, Stream: id}, nil, func(streams.Result, error) {}))
	sent = append(sent, start(func() (streams.Result, error) { return u.send(op, batch)() }))

	u.Close()
	u.Close()
	<-u.Done()
	for _, wait := range sent {
		_, err := wait()
		w.want(errs.Unavailable, err)
	}
	_, err := reading()
	w.want(errs.Unavailable, err)

	w.Reconnect(4, 1)
	next := w.dial(4, nil)
	if at := next.append(id, false, string(batch)); at.Version != 4 {
		t.Errorf("the batch after three others has version %d", at.Version)
	}
	w.hubs[4].Close()
	<-next.Done()
	_, err = w.hubs[4].Dial(w.ctx, nil)
	w.want(errs.Unavailable, err)
}

// HB6: sessions outwait the timeout of a soft mount.
func TestSoftTimeout(t *testing.T) {
	w, id := newWorld(t, routertest.Config{Router: router.Config{Timeout: time.Millisecond}}), stream(1)
	u, held := w.dial(4, nil), w.Hold(1, 4)
	reading := start(func() (streams.State, error) { return u.State(w.ctx, stream(2)) })
	create := streams.Op{Code: streams.Create, Stream: id}
	creating := start(func() (streams.Result, error) { return u.send(create, nil)() })
	<-held
	time.Sleep(3 * retryDelay)
	w.Reconnect(1, 4)
	_, err := reading()
	w.want(errs.NotFound, err)
	_, err = creating()
	w.check(err)
}

func TestBadOperations(t *testing.T) {
	w, id := newWorld(t, routertest.Config{}), stream(1)
	u := w.dial(1, nil)
	for want, op := range map[string]streams.Op{
		"invalid name":          {Code: streams.Create, Stream: streams.ID{Name: "a/b"}},
		"the specification has": {Code: streams.Create, Stream: id, Spec: make([]byte, streams.MaxSpec+1)},
		"of the member has":     {Code: streams.Join, Stream: id, Info: make([]byte, streams.MaxInfo+1)},
		"operation 99: invalid": {Code: 99, Stream: id},
	} {
		if _, err := u.send(op, nil)(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got the error %v, want %q", err, want)
		}
	}
	_, err := u.send(u.appendOp(id, false), make([]byte, streams.MaxData+1))()
	w.want(errs.TooLarge, err)
	_, err = u.State(w.ctx, streams.ID{})
	w.want(errs.Invalid, err)
}

// FM2 of fsmachine: no mount hears of a stream, and it costs no history.
func TestMountsHearNothing(t *testing.T) {
	for _, node := range []ids.NodeID{1, 4} {
		w, id := newWorld(t, routertest.Config{}), stream(1)
		u, engine := w.dial(node, nil), w.Replica(1).Engine
		u.create(id, false)
		var heard atomic.Int32
		w.Router(node).SetObserver(group.Observer{
			Applied:      func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) { heard.Add(1) },
			Acknowledged: func(ids.Subgroup, []byte) { heard.Add(1) },
		})
		u.join(id)
		u.append(id, false, "a")
		if u.state(id); heard.Load() != 0 || engine.AppliedBytes() != 0 {
			t.Errorf("the mount was called %d times, and the history has %d bytes", heard.Load(), engine.AppliedBytes())
		}
		w.writeFile(node, 1)
		w.eventually("the mount hears of a file", func() bool { return heard.Load() > 0 })
	}
}

// FM2 of fsmachine, G11 of shards: garbage collection frees trimmed entries although all history is
// retained, but only once the Trim is durable.
func TestGarbageCollection(t *testing.T) {
	w, id := newWorld(t, routertest.Config{}), stream(1)
	u, batch := w.dial(1, nil), strings.Repeat("x", 1<<20)
	first, at := u.create(id, false), streams.Position{}
	for range 8 {
		at = u.append(id, false, batch)
	}
	u.do(streams.Op{Code: streams.Section, Stream: id, Member: u.Self(), At: at, Last: true}, []byte("snapshot"))
	for range 4 {
		u.append(id, false, batch)
	}
	collect := func() int64 {
		gc := w.Replica(1).Engine.GC().Begin(nil, func(int) error { return nil })
		for more, err := true, error(nil); more; w.check(err) {
			more, err = gc.Next(w.ctx)
		}
		return gc.Freed
	}
	w.check(u.Sync(w.ctx, id, at))
	collect()
	u.expect(id, first, batch)
	w.Calm(1)
	u.do(streams.Op{Code: streams.Trim, Stream: id, At: at}, nil)
	if freed := collect(); freed != 0 || w.durable(1) {
		t.Fatalf("%d bytes were freed; the Trim is durable: %v", freed, w.durable(1))
	}
	w.check(u.Sync(w.ctx, id, at))
	if freed := collect(); freed == 0 {
		t.Fatal("nothing was freed")
	}
	u.expect(id, at, batch, batch, batch, batch)
	if section, err := u.Section(w.ctx, id, at.Time, 0); string(section) != "snapshot" {
		t.Fatalf("the snapshot is %q, %v", section, err)
	}
}
