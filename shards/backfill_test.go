package shards

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/capacity"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// newBackfillingNode returns a node that lacks one record's data, which nodes 2 and 3 send on
// request. asked counts their responses.
func newBackfillingNode(t *testing.T, delay time.Duration) (n *Node, f *slowFabric, asked *int) {
	t.Helper()
	f, asked = &slowFabric{delay: delay}, new(int)
	n, f.now = newManualNode(t, f, 3)
	data := make([]byte, 5000)
	h := record.Header{
		Origin: 2, Incarnation: 1, Counter: 1, Kind: record.Op, Subgroup: 1,
		Version: ids.MakeVersion(1, 1), Timestamp: 5,
	}
	op := contents.Write{Ino: 7}.Encode()
	full := buildRecord(h, op, data)
	f.answer = func(from ids.NodeID, request wire.Message) {
		*asked++
		if err := receive(n, from, wire.BackfillResp{ID: request.(wire.BackfillReq).ID, Records: full}); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.ingest([]record.Record{full.WithoutData()}); err != nil {
		t.Fatal(err)
	}
	connect(n, 2)
	connect(n, 3)
	n.Step()
	return n, f, asked
}

// A backfill completes over links that are slower than its timeout.
func TestBackfillOnSlowLinks(t *testing.T) {
	n, f, asked := newBackfillingNode(t, 15*time.Second)
	done := false
	n.backfiller.start(false, func() { done = true })
	f.advance(n, 3*time.Minute)
	if !done {
		t.Errorf("backfill is incomplete after %d responses", *asked)
	}
}

// Backfill backs off while the log is full, and resumes when there is space.
func TestBackfillWithFullLog(t *testing.T) {
	n, f, asked := newBackfillingNode(t, time.Millisecond)
	log := fillLog(n)
	done := false
	n.backfiller.start(false, func() { done = true })
	f.advance(n, 5*time.Minute)
	if *asked > 10 || done {
		t.Errorf("five minutes with a full log: fetched %d times, done = %v", *asked, done)
	}
	log.full = false
	f.advance(n, 2*maxSourceTimeout)
	if !done {
		t.Error("backfill did not resume")
	}
}

// A node without space for an unthrottled backfill evicts itself, so that no peer waits for it.
func TestUnthrottledBackfillWithFullLog(t *testing.T) {
	n, f, _ := newBackfillingNode(t, time.Millisecond)
	fillLog(n)
	n.backfiller.start(true, func() {})
	f.advance(n, time.Second)
	if !n.eviction.evicted || n.backfiller.active != nil {
		t.Errorf("evicted = %v, want eviction to cancel the backfill", n.eviction.evicted)
	}
}

// Data that no node has blocks neither a view change nor catching up. It is requested again when a
// peer connects or a scrub starts.
func TestMissingEverywhere(t *testing.T) {
	for _, c := range []struct {
		what    string
		catchUp bool
		away    bool // node 3 is disconnected
	}{
		{"view change, node 3 absent", false, true},
		{"catch-up, all connected", true, false},
		{"catch-up, node 3 absent", true, true},
	} {
		n, f, _ := newBackfillingNode(t, time.Millisecond)
		has := f.answer
		f.answer = func(from ids.NodeID, request wire.Message) {
			if err := receive(n, from, wire.BackfillResp{ID: request.(wire.BackfillReq).ID}); err != nil {
				t.Fatal(err)
			}
		}
		if c.away {
			n.Events().Down(3, errs.Unavailable)
			n.Step()
		}
		fetching := &fetch{sources: []ids.NodeID{2}, catchUp: c.catchUp, hasAll: true}
		n.fetcher.active = fetching
		n.fetcher.proceed(fetching)
		f.advance(n, backfillGiveUpAfter)
		if fetching.complete {
			t.Errorf("%s: gave up early", c.what)
		}
		f.advance(n, 2*time.Second)
		if !fetching.complete || n.eviction.evicted || n.missing.wanted.nonEmpty {
			t.Errorf("%s: did not skip the lost data", c.what)
		}
		f.answer = has
		if c.away {
			connect(n, 3)
		} else if _, err := n.Scrub(0, 1); err != nil {
			t.Fatal(err)
		}
		n.Step()
		if !n.missing.wanted.nonEmpty {
			t.Errorf("%s: did not retry the skipped data", c.what)
		}
		done := false
		n.backfiller.start(true, func() { done = true })
		f.advance(n, time.Second)
		if !done || n.missing.skipped.nonEmpty {
			t.Errorf("%s: did not obtain the data once it was available", c.what)
		}
	}
}

// A backfill response is rejected unless it holds the requested data.
func FuzzCopies(f *testing.F) {
	full := writeRecord(make([]byte, 5000))
	meta := full.WithoutData()
	f.Add([]byte(full))
	f.Add([]byte(meta))
	f.Add([]byte(full.AsReclaimed()))
	f.Fuzz(func(t *testing.T, b []byte) {
		out, err := parseCopies(map[ids.Version]record.Record{7: meta}, b)
		if err != nil && errs.KindOf(err) != errs.Corrupt {
			t.Fatalf("unexpected error kind: %v", err)
		}
		for _, c := range out {
			if !c.SameData(meta) || c.VerifyData() != nil {
				t.Fatal("accepted wrong data")
			}
		}
	})
}

// R5: data that the source has reclaimed yields a copy that says so, which ends the search.
func TestReclaimedDataIsNotMissing(t *testing.T) {
	full := writeRecord(make([]byte, 5000))
	out, err := parseCopies(map[ids.Version]record.Record{7: full.WithoutData()}, full.AsReclaimed())
	if err != nil || len(out) != 1 || !out[0].Reclaimed() || out[0].Kind() != record.Copy {
		t.Errorf("got %d copies, %v; want one marked as reclaimed", len(out), err)
	}
}

// Invalid data requests and responses are rejected with errs.Corrupt.
func FuzzDataMessages(f *testing.F) {
	n, _ := newManualNode(f, &silentFabric{}, 2)
	n.loop.Work = func(func()) {}
	f.Add(wire.BackfillReq{Versions: []ids.Version{1}}.Encode())
	f.Add(wire.RepairReq{}.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := wire.Decode(b)
		switch m.(type) {
		case wire.BackfillReq, wire.BackfillResp, wire.RepairReq, wire.RepairResp:
			err = n.dispatch(2, m)
		}
		if err != nil && errs.KindOf(err) != errs.Corrupt {
			t.Fatalf("unexpected error kind: %v", err)
		}
	})
}

// Data that one node lacks and that is corrupt on the others does not block the group.
func TestContinuesWithoutLostData(t *testing.T) {
	c := newTestCluster(t, 3)
	c.do(0, ids.Namespace, namespace.Init{}.Encode())
	ino := ids.Ino(70)
	for ids.ShardOf(ino, 2) != 1 {
		ino++
	}
	c.do(0, 1, contents.Write{Ino: ino}.Encode(), []byte("precious"))
	for i := range c.members {
		c.digests(i) // waits until the node has applied the writes
	}
	for i := range c.members {
		c.kill(i)
	}
	for i, r := range c.members[0].log.recs {
		if r.DataLen() > 0 {
			c.members[0].log.recs[i] = r.WithoutData()
		}
	}
	for _, m := range c.members[1:] {
		i := slices.IndexFunc(m.log.recs, func(r record.Record) bool { return r.DataLen() > 0 })
		m.log.corrupt = map[versionlog.LSN]bool{m.log.lsns[i]: true}
	}
	for i := range c.members {
		c.start(i)
	}
	c.do(1, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "after the loss", Mode: 0o100644}.Encode())
}

// R5: if compaction has dropped a copy but not its original, the data is reported as reclaimed. A
// new replica would otherwise search for it forever.
func TestDroppedCopyIsReclaimed(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 1)
	stepUntilServing(t, n, now)
	log := n.cfg.Log.(*memLog)
	data := make([]byte, 5000)
	full := writeRecord(data)
	lsns, err := log.Append([]record.Record{full.WithoutData()})
	if err != nil {
		t.Fatal(err)
	}
	meta, err := log.Metadata(lsns[0])
	if err != nil {
		t.Fatal(err)
	}
	c, err := versionlog.CopyOf(meta, data)
	if err != nil {
		t.Fatal(err)
	}
	ask := func() record.Record {
		t.Helper()
		f.sent = nil
		if err := receive(n, 2, wire.BackfillReq{Versions: []ids.Version{7}}); err != nil {
			t.Fatal(err)
		}
		n.Step()
		if !sentOne[wire.BackfillResp](f) {
			t.Fatalf("sent %+v, want one BackfillResp", f.sent)
		}
		out, err := parseCopies(map[ids.Version]record.Record{7: meta}, f.sent[0].(wire.BackfillResp).Records)
		if err != nil || len(out) != 1 {
			t.Fatalf("got %d records, %v", len(out), err)
		}
		return out[0]
	}
	if err := n.backfiller.appendCopies([]record.Record{c}); err != nil {
		t.Fatal(err)
	}
	if ask().Reclaimed() {
		t.Error("data in a copy was reported as reclaimed")
	}
	log.dropped, _ = n.missing.copies.Find(lsns[0])
	if !ask().Reclaimed() {
		t.Error("R5: dropped copy was not reported as reclaimed")
	}
}

// A response to a request of the previous incarnation does not count as the source's answer.
func TestLateBackfillResponse(t *testing.T) {
	ask := func(incarnation uint32) (*Node, uint64) {
		f := &silentFabric{}
		n, _ := newIncarnation(t, incarnation, f, 3)
		h := record.Header{Origin: 2, Incarnation: 1, Counter: 1, Kind: record.Op, Subgroup: 1, Version: 7, Timestamp: 5}
		meta := buildRecord(h, contents.Write{Ino: 7}.Encode(), []byte("precious")).WithoutData()
		if err := n.ingest([]record.Record{meta}); err != nil {
			t.Fatal(err)
		}
		connect(n, 2)
		n.Step()
		n.backfiller.start(true, func() {})
		if n.Step(); !sentOne[wire.BackfillReq](f) {
			t.Fatalf("sent %+v, want one BackfillReq", f.sent)
		}
		return n, f.sent[0].(wire.BackfillReq).ID
	}
	_, late := ask(1)
	n, _ := ask(2)
	if err := receive(n, 2, wire.BackfillResp{ID: late}); err != nil || n.backfiller.active.source != 2 {
		t.Errorf("the late response was not ignored: %v", err)
	}
}

// A replica that returns with a full disk applies the deletion that would free it, although a write
// that does not fit comes first. The replica joins the view only when it has that write's data too.
// Without backfill, it would stay out until the operator has enlarged or emptied its disk.
func TestFullReplicaReachesDeletions(t *testing.T) {
	const oldFile, newFile ids.Ino = 7, 8
	c := newSimCluster(t, 3)
	full := c.replicas[3]
	disk := Disk{Total: 1 << 30, Available: 1 << 29}
	full.cfg.Disk = func() Disk { return disk }
	do := func(op contents.Op, data []byte) {
		t.Helper()
		call, err := c.replicas[1].Submit(t.Context(), 1, op.Encode(), data, SubmitOptions{NoWait: true})
		if err != nil {
			t.Fatal(err)
		}
		c.runUntil("the result", call.Ready)
	}
	hasOldFile := func() bool {
		_, ok := contents.Stat(full.Applied(1), oldFile)
		return ok
	}
	data := bytes.Repeat([]byte("data"), 4<<10)
	c.start(1, 2, 3)
	c.awaitView(1, 2, 3)
	do(contents.Write{Ino: oldFile}, data)
	c.runUntil("the old file", hasOldFile)

	c.net.Crash(3)
	full.Node = nil
	c.awaitView(1, 2)
	do(contents.Write{Ino: newFile}, data)
	do(contents.Drop{Inos: []ids.Ino{oldFile}}, nil)

	disk.Available = 1 - capacity.RejoinOverdraft
	logEnd := full.log.End()
	c.start(3)
	c.runUntil("the deletion", func() bool { return !hasOldFile() })
	later := c.now() + 2*backfillGiveUpAfter
	c.runUntil("a while", func() bool { return c.now() > later || full.Serving() })
	if grown := int(full.log.End() - logEnd); grown >= len(data) || full.Serving() {
		t.Fatalf("on a full disk, the log has grown by %d bytes; serving: %v", grown, full.Serving())
	}

	disk.Available = 1 << 29 // as after garbage collection
	c.awaitView(1, 2, 3)
	got := make([]byte, len(data))
	_, err := contents.Read(full.Applied(1), newFile, 0, got, func(ranges []DataRange) error {
		read := full.Data().ReadDataAsync(ranges[0].LSN, ranges[0].Off, ranges[0].P)
		if !read.Ready() {
			return errs.New(errs.NotFound, "the read waits for a peer")
		}
		return read.Wait(t.Context())
	})
	if err != nil || !bytes.Equal(got, data) {
		t.Errorf("the replica has joined without the data that it had missed: %v", err)
	}
}
