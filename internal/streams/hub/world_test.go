package hub

import (
	"context"
	"fmt"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/versionlog"
	"dfs/views"
)

const (
	testShards = 4
	testNodes  = 4 // nodes 1 to 3 have groups 0 to 2, and node 4 has no replica
)

// A world is a cluster with a hub on every node.
type world struct {
	*routertest.Cluster
	t      testing.TB
	ctx    context.Context
	hubs   map[ids.NodeID]*Hub
	logs   map[ids.Group]*versionlog.Log
	detach map[ids.Group]func()
}

func newWorld(t testing.TB, cfg routertest.Config) *world {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	t.Cleanup(cancel)
	w := &world{
		t: t, ctx: ctx, hubs: map[ids.NodeID]*Hub{},
		logs: map[ids.Group]*versionlog.Log{}, detach: map[ids.Group]func(){},
	}
	cfg.App, cfg.Shards, cfg.Groups = fsmachine.Machine{}, testShards, testNodes-1
	cfg.RingBytes = shards.DefaultRingBytes
	onStart := cfg.OnStart
	cfg.OnStart = func(r *router.Router, replica *group.Replica, log *versionlog.Log) {
		if onStart != nil {
			onStart(r, replica, log)
		}
		if detach := w.detach[replica.ID]; detach != nil {
			detach()
		}
		w.logs[replica.ID], w.detach[replica.ID] = log, w.hub(ids.NodeID(replica.ID), r).Attach(replica)
	}
	w.Cluster = routertest.New(t, cfg)
	w.hub(testNodes, w.Router(testNodes))
	w.setView(1, 2, 3, 4)
	return w
}

func (w *world) hub(node ids.NodeID, r *router.Router) *Hub {
	if w.hubs[node] == nil {
		w.hubs[node] = New(Config{Self: node, Incarnation: 2, Shards: testShards, Router: r})
		w.t.Cleanup(w.hubs[node].Close)
	}
	return w.hubs[node]
}

func viewOf(nodes ...ids.NodeID) (v views.View) {
	for _, node := range nodes {
		v.Members = append(v.Members, views.Member{Node: node, Incarnation: 2})
	}
	return v
}

// setView reports a view of the root group to its members.
func (w *world) setView(nodes ...ids.NodeID) {
	for _, node := range nodes {
		w.hubs[node].OnView(viewOf(nodes...))
	}
}

// stream returns a stream of the given data shard.
func stream(sub ids.Subgroup) streams.ID {
	for i := 0; ; i++ {
		if id := (streams.ID{Name: fmt.Sprint("s", i)}); id.Subgroup(testShards) == sub {
			return id
		}
	}
}

// A user is a session whose methods fail the test.
type user struct {
	session.Session
	*world
	counters map[streams.ID]uint64
}

func (w *world) dial(node ids.NodeID, handler session.Handler) *user {
	s, err := w.hubs[node].Dial(w.ctx, handler)
	w.check(err)
	return &user{Session: s, world: w, counters: map[streams.ID]uint64{}}
}

func (w *world) check(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) want(kind errs.Kind, err error) {
	w.t.Helper()
	if errs.KindOf(err) != kind {
		w.t.Fatalf("got the error %v, want %v", err, kind)
	}
}

// eventually waits until cond holds.
func (w *world) eventually(what string, cond func() bool) {
	w.t.Helper()
	for !cond() {
		if w.ctx.Err() != nil {
			w.t.Fatalf("timed out: %s", what)
		}
		time.Sleep(time.Millisecond)
	}
}

// start runs fn in the background, and returns a function that waits for its result.
func start[T any](fn func() (T, error)) func() (T, error) {
	var result T
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = fn()
		done <- err
	}()
	return func() (T, error) {
		err := <-done
		return result, err
	}
}

// send submits an operation, and returns a function that waits for its result.
func (u *user) send(op streams.Op, data []byte) func() (streams.Result, error) {
	var result streams.Result
	done := make(chan error, 1)
	err := u.Submit(u.ctx, &op, data, func(r streams.Result, err error) {
		result = r
		done <- err
	})
	if err != nil {
		done <- err
	}
	return func() (streams.Result, error) {
		err := <-done
		return result, err
	}
}

func (u *user) do(op streams.Op, data []byte) streams.Result {
	u.t.Helper()
	r, err := u.send(op, data)()
	u.check(err)
	return r
}

// create creates a stream and returns its head. The user joins a volatile one.
func (u *user) create(id streams.ID, volatile bool) streams.Position {
	u.t.Helper()
	r := u.do(streams.Op{Code: streams.Create, Stream: id, Volatile: volatile}, nil)
	if volatile {
		r = u.join(id)
	}
	return r.Position
}

func (u *user) join(id streams.ID) streams.Result {
	u.t.Helper()
	return u.do(streams.Op{Code: streams.Join, Stream: id, Member: u.Self()}, nil)
}

func (u *user) appendOp(id streams.ID, volatile bool) streams.Op {
	u.counters[id]++
	sender := uint64(u.Self().Node)<<32 | uint64(u.Self().Session)
	return streams.Op{
		Code: streams.Append, Stream: id, Volatile: volatile, Sender: sender, Counter: u.counters[id], Count: 1,
	}
}

func (u *user) append(id streams.ID, volatile bool, data string) streams.Position {
	u.t.Helper()
	return u.do(u.appendOp(id, volatile), []byte(data)).Position
}

// expect reads batches with the given data, and returns the position of the last.
func (u *user) expect(id streams.ID, after streams.Position, want ...string) streams.Position {
	u.t.Helper()
	for len(want) > 0 {
		entries, err := u.Read(u.ctx, id, after, false)
		u.check(err)
		for _, e := range entries[:min(len(entries), len(want))] {
			if e.Prev != after || string(e.Data) != want[0] {
				u.t.Fatalf("read %.20q after %v, want %.20q after %v", e.Data, e.Prev, want[0], after)
			}
			after, want = e.Position, want[1:]
		}
	}
	return after
}

func (u *user) state(id streams.ID) streams.State {
	u.t.Helper()
	state, err := u.State(u.ctx, id)
	u.check(err)
	return state
}

func (w *world) dropTail(node ids.NodeID, id streams.ID) {
	h := w.hubs[node]
	h.mu.Lock()
	defer h.mu.Unlock()
	h.tails.remove(id)
}

// startRead begins a Read at the head, and returns once it waits on the given node.
func (u *user) startRead(id streams.ID, after streams.Position, on ids.NodeID) func() ([]streams.Entry, error) {
	h := u.hubs[on]
	h.mu.Lock()
	t := h.tailLocked(id)
	t.changed.Broadcast()
	h.mu.Unlock()
	wait := start(func() ([]streams.Entry, error) { return u.Read(u.ctx, id, after, true) })
	u.eventually("a Read waits", func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		return t.changed != tasks.Signal{}
	})
	return wait
}

// writeFile writes to a file of a data shard, as the mount of a node would.
func (w *world) writeFile(node ids.NodeID, sub ids.Subgroup) {
	w.t.Helper()
	encoded := contents.Write{Ino: 9}.Encode()
	call, err := w.Router(node).Foreground().Submit(w.ctx, sub, encoded, []byte("data"), router.SubmitOptions{})
	w.check(err)
	result, err := call.Wait(w.ctx)
	if w.check(err); result.Kind != errs.OK {
		w.t.Fatal(result.Kind)
	}
}
