package shards

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// A source sends no records to a node whose log has another hash, even if it ends with the same
// operation.
func TestFetchDetectsDivergence(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 1)
	stepUntilServing(t, n, now)
	_, retry, err := n.trySubmit(1, contents.Append{Ino: 7}.Encode(), []byte("precious"), SubmitOptions{})
	if retry != nil || err != nil {
		t.Fatal("submit failed:", err)
	}
	for range 5 {
		n.Step()
	}
	o := n.order
	for _, hash := range []uint64{o.hash + 1, o.hash, o.hash + 1} { // the last one finds a cursor
		want := wire.FetchDiverged
		if hash == o.hash {
			want = wire.FetchDone
		}
		f.sent = nil
		err := receive(n, 2, wire.FetchReq{After: o.lastPosition(), Hash: hash})
		if n.Step(); err != nil || !sentOne[wire.FetchResp](f) || f.sent[0].(wire.FetchResp).Status != want {
			t.Errorf("hash %x of %x: sent %+v, %v; want status %d", hash, o.hash, f.sent, err, want)
		}
	}
}

// versionOf numbers the operations of a prepared log from 0. They span three views.
func versionOf(i int) ids.Version { return ids.MakeVersion(ids.ViewID(1+i/400), uint64(1+i%400)) }

// prepare fills the log of a node that is not running with count operations, over several segments.
// The one with the number odd differs from that of other logs.
func (c *simCluster) prepare(id ids.NodeID, count, odd int) {
	r := c.replicas[id]
	for i := range count {
		h := record.Header{
			Kind: record.Op, Origin: 9, Incarnation: 1, Counter: uint64(i + 1), Subgroup: 1,
			Version: versionOf(i), Timestamp: hlc.Timestamp(i + 1),
		}
		data := make([]byte, versionlog.MinSegmentSize/200)
		if i == odd {
			data[0] = 1
		}
		if _, err := r.log.Append([]record.Record{buildRecord(h, contents.Append{Ino: 7}.Encode(), data)}); err != nil {
			c.t.Fatal(err)
		}
	}
	v := views.View{ID: 3, Nodes: r.cfg.Nodes}
	for _, p := range v.Nodes {
		v.Members = append(v.Members, views.Member{Node: p.Node})
	}
	r.cfg.ViewState = views.PersistentState{View: v}
}

// One operation in the log of node 1 differs, and all that follow are the same again. The node finds
// exactly where, in a view change or while catching up. It then joins with the rest of its log.
func TestDivergentTail(t *testing.T) {
	const length = 1000
	for _, tc := range []struct {
		count, odd          int
		catchUp, arbitrated bool
	}{
		{length, 998, false, true}, {length, 998, true, true}, {length, 998, false, false}, {length, 998, true, false},
		{length, 0, false, true}, {length, 400, true, true}, {length, 399, false, true}, {length, 999, true, true},
		{length - 300, 555, false, true}, {length - 300, 555, true, true}, {length + 50, 555, true, true},
	} {
		t.Run(fmt.Sprintf("%+v", tc), func(t *testing.T) {
			c := newSimCluster(t, 3)
			c.arbitrated = tc.arbitrated
			c.prepare(1, tc.count, tc.odd)
			c.prepare(2, length, -1)
			c.prepare(3, length, -1)
			if c.start(2, 3); tc.catchUp {
				c.awaitView(2, 3)
			}
			c.start(1)
			r, common := c.replicas[1], ids.Version(0)
			if tc.odd > 0 {
				common = versionOf(tc.odd - 1)
			}
			c.runUntil("node 1 to stop", func() bool { return r.Err() != nil || r.Serving() })
			cut, diverged := &TruncateError{}, &DivergenceError{}
			if tc.arbitrated && (!errors.As(r.Err(), &cut) || *cut != TruncateError{After: common, Diverged: true}) ||
				!tc.arbitrated && (!errors.As(r.Err(), &diverged) || diverged.After != common) {
				t.Fatalf("node 1 stopped with %#v; the logs agree up to %v", r.Err(), common)
			}

			if err := errors.Join(r.log.Close(), versionlog.TruncateAfter(r.logConfig(), common)); err != nil {
				t.Fatal(err)
			}
			c.openLog(r)
			r.cfg.Index, r.cfg.LogLost = index.New(index.NewMem(), index.Config{}), true
			c.start(1)
			c.awaitView(1, 2, 3)
			if got := c.compare(1); got.Version != versionOf(length-1) || got.Differing != nil {
				t.Errorf("afterwards: %+v", got)
			}
		})
	}
}

// A node does not silently drop operations that all members of a view had persisted, which the others
// can have forgotten only if they were restored from old copies.
func TestSyncedTailIsNotTruncated(t *testing.T) {
	c := newSimCluster(t, 3)
	for id := range ids.NodeID(3) {
		c.prepare(id+1, 900, -1)
	}
	c.start(1, 2, 3)
	c.awaitView(1, 2, 3)
	c.submit(1, "precious")
	c.runUntil("a sync", func() bool { p := c.replicas[1].Progress(); return p.Durable == p.Version })
	c.submit(1, "later") // the index learns of the sync with the next operation

	old := newSimCluster(t, 3)
	old.replicas[1].cfg.Index, old.replicas[1].cfg.Log = c.replicas[1].cfg.Index, c.replicas[1].log
	old.replicas[1].log, old.replicas[1].cfg.ViewState = c.replicas[1].log, c.replicas[1].cfg.ViewState
	old.prepare(2, 900, -1)
	old.prepare(3, 900, -1)
	for range 2 { // until their view is the later one
		old.start(2, 3)
		old.awaitView(2, 3)
	}
	old.start(1)
	r := old.replicas[1]
	old.runUntil("node 1 to stop", func() bool { return r.Err() != nil || r.Serving() })
	if diverged := (&DivergenceError{}); !errors.As(r.Err(), &diverged) || diverged.After != versionOf(899) {
		t.Errorf("node 1 stopped with %#v", r.Err())
	}
}

// G21: an arbitrated replica keeps a divergent tail that contains its landmark.
func TestLandmarkIsNotCut(t *testing.T) {
	c := newSimCluster(t, 3)
	c.arbitrated = true
	c.prepare(1, 1000, 998)
	c.prepare(2, 1000, -1)
	c.prepare(3, 1000, -1)
	r, own := c.replicas[1], landmark.Landmark{Version: versionOf(998), Time: 999}
	r.cfg.Landmark = own
	c.start(2, 3)
	c.awaitView(2, 3)
	c.start(1)
	c.runUntil("node 1 to stop", func() bool { return r.Err() != nil || r.Serving() })
	if diverged := (&DivergenceError{}); !errors.As(r.Err(), &diverged) || diverged.Missing != own {
		t.Errorf("node 1 stopped with %#v", r.Err())
	}
}

// The hash of every prefix can be recomputed, and that of the whole log survives a restart.
func TestHashOfPrefix(t *testing.T) {
	c := newSimCluster(t, 1)
	c.prepare(1, 900, -1)
	c.start(1)
	c.start(1)
	r := c.replicas[1]
	want := []logmeta.Prefix{{}}
	err := r.log.Scan(0, func(_ versionlog.LSN, rec record.Record) error {
		if rec.Kind() == record.Op {
			hash := rec.Chain(want[len(want)-1].Hash)
			want = append(want, logmeta.Prefix{Position: wire.PositionOf(rec.Header()), Hash: hash})
		}
		return nil
	})
	if _, segments := r.log.Size(); err != nil || segments < 4 {
		t.Fatalf("%d segments, %v", segments, err)
	}
	for i, p := range slices.Backward(want) {
		upTo := ids.Version(1<<63 - 1)
		if i+1 < len(want) {
			upTo = want[i+1].Version - 1 // between two views, no operation has this version
		}
		if got, err := r.applier.hashes.UpTo(upTo, r.order.lastPrefix()); got != p || err != nil {
			t.Fatalf("up to %v: got %+v, %v; want %+v", upTo, got, err, p)
		}
	}
}

// G21: a source that has compacted its log offers no state transfer to a replica whose landmark it lacks.
func TestNoTransferOverLandmark(t *testing.T) {
	c := newSimCluster(t, 1)
	c.prepare(1, 10, -1)
	c.start(1)
	r := c.replicas[1]
	for seen, want := range map[position]wire.FetchStatus{
		{}:                               wire.FetchCompacted,
		{Version: versionOf(4), Time: 5}: wire.FetchCompacted,
		{Version: versionOf(4), Time: 6}: wire.FetchForgotten,
	} {
		resp := wire.FetchResp{Status: wire.FetchCompacted}
		r.logServer.compare(wire.FetchReq{Landmark: seen}, &resp, r.order.lastPrefix())
		if resp.Status != want {
			t.Errorf("%+v: status %d, want %d", seen, resp.Status, want)
		}
	}
}
