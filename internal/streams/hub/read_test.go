package hub

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/versionlog"
)

// everywhere runs a test for a session on a replica and for one elsewhere, of a stream in the root
// group and in another one. owner is the node of the replica.
func everywhere(t *testing.T, test func(u *user, id streams.ID, owner ids.NodeID)) {
	for _, c := range []struct{ node, owner ids.NodeID }{{1, 1}, {4, 1}, {2, 2}, {4, 2}} {
		t.Run(fmt.Sprintf("node %d, replica %d", c.node, c.owner), func(t *testing.T) {
			w := newWorld(t, routertest.Config{})
			if c.owner != 1 {
				w.Move(ids.Group(c.owner), 1)
			}
			test(w.dial(c.node, nil), stream(1), c.owner)
		})
	}
}

// HB1 HB2: a session reads the same wherever the stream is.
func TestPersistentStream(t *testing.T) {
	everywhere(t, func(u *user, id streams.ID, owner ids.NodeID) {
		_, err := u.Read(u.ctx, id, streams.Position{}, false)
		u.want(errs.NotFound, err)
		_, err = u.send(u.appendOp(stream(2), false), []byte("x"))()
		u.want(errs.NotFound, err)

		first, large := u.create(id, false), strings.Repeat("x", streams.MaxData)
		a := u.append(id, false, "a")
		u.append(id, false, large)
		b := u.append(id, false, "b")
		u.expect(id, first, "a", large, "b") // from the log
		waiting := u.startRead(id, b, owner)
		c := u.append(id, false, "c")
		if entries, err := waiting(); err != nil || len(entries) != 1 || entries[0].Position != c {
			u.t.Fatalf("the waiting Read got %v, %v", entries, err)
		}
		if head, err := u.Head(u.ctx, id, c.Time); head != c || err != nil {
			u.t.Fatalf("the head is %v, %v, want %v", head, err, c)
		}
		if local, err := u.Local(u.ctx, []streams.ID{id}); err != nil || local[0] != (u.Self().Node == owner) {
			u.t.Fatalf("Local is %v, %v", local, err)
		}
		u.check(u.Sync(u.ctx, id, c))
		if p := u.Replica(ids.Group(owner)).Engine.Progress(); p.Durable != p.Version {
			u.t.Fatalf("after Sync the progress is %+v", p)
		}
		lost := streams.Position{Version: a.Version, Time: a.Time + 1}
		u.want(errs.Stale, u.Sync(u.ctx, id, lost))
		_, err = u.Read(u.ctx, id, lost, false)
		u.want(errs.Stale, err)
	})
}

// HB2: a snapshot is readable until it is trimmed, and so are the entries, also from the tail.
func TestSnapshotAndTrim(t *testing.T) {
	everywhere(t, func(u *user, id streams.ID, _ ids.NodeID) {
		first := u.create(id, false)
		a := u.append(id, false, "a")
		u.expect(id, first, "a")
		b, contents := u.append(id, false, "b"), bytes.Repeat([]byte("s"), streams.MaxData)
		u.append(id, false, "c")
		for _, at := range []streams.Position{a, b} {
			u.do(streams.Op{Code: streams.Section, Stream: id, Member: u.Self(), At: at, Last: true}, contents)
		}
		if got, err := u.Section(u.ctx, id, a.Time, 0); err != nil || !bytes.Equal(got, contents) {
			u.t.Fatalf("the section has %d bytes, %v", len(got), err)
		}
		u.do(streams.Op{Code: streams.Trim, Stream: id, At: b}, nil)
		if state := u.state(id); state.Start != b || len(state.Snapshots) != 1 {
			u.t.Fatalf("the state is %+v", state)
		}
		_, err := u.Section(u.ctx, id, a.Time, 0)
		u.want(errs.Stale, err)
		_, err = u.Read(u.ctx, id, a, false)
		u.want(errs.Stale, err)
		u.expect(id, b, "c")
	})
}

// HB4, G17 of shards: a volatile stream is read from memory, and its data is in no log.
func TestVolatileStream(t *testing.T) {
	everywhere(t, func(u *user, id streams.ID, owner ids.NodeID) {
		u.create(id, true)
		first, log := u.state(id).Start, u.logs[ids.Group(owner)]
		before, large := log.End(), strings.Repeat("x", streams.MaxData)
		u.append(id, true, large)
		u.append(id, true, "a")
		u.expect(id, first, "", large, "a") // the view comes first
		if logged := log.End() - before; logged > streams.MaxData/100 {
			u.t.Fatalf("the log has grown by %d bytes", logged)
		}
	})
}

// HB2: readers follow a stream to another group, and the entries from before the move stay
// readable.
func TestMove(t *testing.T) {
	for _, volatile := range []bool{false, true} {
		w, id := newWorld(t, routertest.Config{}), stream(1)
		u := w.dial(4, nil)
		first := u.create(id, volatile)
		waiting := []func() ([]streams.Entry, error){
			w.dial(1, nil).startRead(id, first, 1), u.startRead(id, first, 1),
		}
		w.Move(2, 1)
		u.append(id, volatile, "a")
		for _, wait := range waiting {
			if entries, err := wait(); err != nil || string(entries[0].Data) != "a" {
				t.Fatalf("the waiting Read got %v, %v", entries, err)
			}
		}
		w.Move(3, 1)
		u.append(id, volatile, "b")
		for node := range ids.NodeID(testNodes) {
			w.dial(node+1, nil).expect(id, first, "a", "b")
		}
		if volatile {
			w.dropTail(2, id)
			_, err := u.Read(w.ctx, id, first, false)
			w.want(errs.Stale, err)
		}
	}
}

// HB2: an entry that is in the index but not yet in the tail is not missing.
func TestReadDuringDelivery(t *testing.T) {
	applied, resume := make(chan struct{}), make(chan struct{})
	w := newWorld(t, routertest.Config{OnStart: func(_ *router.Router, r *group.Replica, _ *versionlog.Log) {
		r.Engine.OnDeliver(func(d shards.Delivery) {
			if op, _, _ := group.Unwrap(d.Op); streams.IsVolatile(op) {
				close(applied)
				<-resume
			}
		})
	}})
	u, id := w.dial(1, nil), stream(1)
	first := u.create(id, true)
	go u.send(u.appendOp(id, true), []byte("a"))
	<-applied
	wait := start(func() ([]streams.Entry, error) { return u.Read(w.ctx, id, first, false) })
	time.Sleep(50 * time.Millisecond) // for the Read to find the tail behind
	close(resume)
	_, err := wait()
	w.check(err)
}

// HB2: a node that does not answer at once is asked again for a volatile entry.
func TestFetchAgain(t *testing.T) {
	w, id := newWorld(t, routertest.Config{}), stream(1)
	writer, u := w.dial(1, nil), w.dial(2, nil)
	first := writer.create(id, true)
	writer.append(id, true, "a")
	w.Move(2, 1)
	held := w.Hold(2, 1)
	wait := start(func() ([]streams.Entry, error) { return u.Read(w.ctx, id, first, false) })
	<-held
	w.Reconnect(1, 2)
	_, err := wait()
	w.check(err)
}

// HB4, RT5 of router: after a crash, the tail has no entry that the group has lost. The sessions of
// a node that has seen one end.
func TestLostTail(t *testing.T) {
	for _, volatile := range []bool{false, true} {
		w, id := newWorld(t, routertest.Config{}), stream(1)
		w.Move(2, 1)
		writer, witness, other := w.dial(4, nil), w.dial(1, nil), w.dial(3, nil)
		first := writer.create(id, volatile)
		kept := writer.append(id, volatile, "kept")
		waiting := witness.startRead(id, kept, 2)
		w.Calm(2)
		writer.append(id, volatile, "lost")
		_, err := waiting()
		w.check(err)

		w.LoseTail(2)
		other.append(id, volatile, "new")
		other.expect(id, kept, "new")
		other.expect(id, first, "kept", "new")
		for _, u := range []*user{writer, witness} {
			_, err := u.State(w.ctx, id)
			w.want(errs.Unavailable, err)
			<-u.Done()
		}
	}
}

// HB7: there may be more remote readers than the router has requests, and the mount still gets
// through.
func TestManyReaders(t *testing.T) {
	w, id := newWorld(t, routertest.Config{}), stream(1)
	u, h := w.dial(4, nil), w.hubs[4]
	first := u.create(id, false)
	var readers []func() ([]streams.Entry, error)
	for range 3 * maxAskers {
		readers = append(readers, start(func() ([]streams.Entry, error) { return u.Read(w.ctx, id, first, false) }))
	}
	w.eventually("the readers ask", func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		a := h.askers[1]
		if a != nil && a.count > maxAskers {
			t.Fatalf("%d queries are in flight", a.count)
		}
		return a != nil && len(a.waiting) >= maxAskers
	})
	w.writeFile(4, 1)
	u.state(id)
	u.append(id, false, "a")
	for _, wait := range readers {
		_, err := wait()
		w.check(err)
	}
}

// HB2: the list has the root streams of all groups that answer.
func TestRoots(t *testing.T) {
	w := newWorld(t, routertest.Config{})
	w.Move(2, 1)
	u := w.dial(4, nil)
	var all, inRoot []string
	for i := range 100 { // more than a page
		id := streams.ID{Name: fmt.Sprintf("%03d", i)}
		u.do(streams.Op{Code: streams.Create, Stream: id, Spec: make([]byte, streams.MaxSpec)}, nil)
		u.create(streams.ID{Name: id.Name, Shard: 1}, false)
		if all = append(all, id.Name); id.Subgroup(testShards) != 1 {
			inRoot = append(inRoot, id.Name)
		}
	}
	names := func(roots []Root) (names []string) {
		for _, r := range roots {
			names = append(names, r.Name)
		}
		return names
	}
	if roots, err := w.hubs[4].Roots(w.ctx); err != nil || !slices.Equal(names(roots), all) {
		t.Fatalf("the roots are %v, %v", names(roots), err)
	}
	w.Hold(2, 4)
	for limit := 10 * time.Millisecond; ; limit *= 2 {
		ctx, cancel := context.WithTimeout(w.ctx, limit)
		roots, err := w.hubs[4].Roots(ctx)
		cancel()
		w.want(errs.Interrupted, err)
		if w.check(w.ctx.Err()); slices.Equal(names(roots), inRoot) {
			return
		}
	}
}
