package hub

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/streams"
	"dfs/shards/router/routertest"
)

// everywhere runs a test for a session on a replica and for one elsewhere, of a stream in the root
// group and in another one. owner is the node of the replica.
func everywhere(t *testing.T, test func(u *user, id streams.ID, owner ids.NodeID)) {
	for _, c := range []struct{ node, owner ids.NodeID }{{1, 1}, {4, 1}, {2, 2}, {4, 2}} {
		t.Run(fmt.Sprintf("node %d, replica %d", c.node, c.owner), func(t *testing.T) {
			w := newWorld(t, routertest.Config{})
			if c.owner != 1 {
				w.Move(ids.Group(c.owner-1), 1)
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
		if p := u.Replica(ids.Group(owner - 1)).Engine.Progress(); p.Durable != p.Version {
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
			u.do(streams.Op{Code: streams.Chunk, Stream: id, Member: u.Self(), At: at, Last: true}, contents)
		}
		if got, err := u.Chunk(u.ctx, id, a.Time, 0); err != nil || !bytes.Equal(got, contents) {
			u.t.Fatalf("the chunk has %d bytes, %v", len(got), err)
		}
		u.do(streams.Op{Code: streams.Trim, Stream: id, At: b}, nil)
		if state := u.state(id); state.Start != b || len(state.Snapshots) != 1 {
			u.t.Fatalf("the state is %+v", state)
		}
		_, err := u.Chunk(u.ctx, id, a.Time, 0)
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
		first, log := u.state(id).Start, u.logs[ids.Group(owner-1)]
		before, large := log.End(), strings.Repeat("x", streams.MaxData)
		u.append(id, true, large)
		u.append(id, true, "a")
		u.expect(id, first, "", large, "a") // the view comes first
		if logged := log.End() - before; logged > streams.MaxData/100 {
			u.t.Fatalf("the log has grown by %d bytes", logged)
		}
	})
}
