package shards

import (
	"errors"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// requestLog sends n a catch-up request from node 2 and returns the response.
func requestLog(t *testing.T, n *Node, f *silentFabric, after ids.Version, at hlc.Timestamp) wire.FetchResp {
	t.Helper()
	f.sent = nil
	own, _ := n.applier.hashes.UpTo(after, n.order.lastPrefix())
	err := receive(n, 2, wire.FetchReq{After: position{Version: after, Time: at}, Hash: own.Hash})
	n.Step()
	if err != nil || !sentOne[wire.FetchResp](f) {
		t.Fatalf("fetch after %v: err = %v, sent %+v", after, err, f.sent)
	}
	return f.sent[0].(wire.FetchResp)
}

// A request that needs truncation gets the same response every time, since the first may be lost.
func TestTruncationResponseRepeats(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 1)
	stepUntilServing(t, n, now)
	lost := ids.MakeVersion(n.view.ID-1, 7)
	for range 3 {
		if kind := requestLog(t, n, f, lost, 0).Status; kind != wire.FetchSourceEnds {
			t.Fatalf("status = %d, want %d", kind, wire.FetchSourceEnds)
		}
	}
}

// A log that is ahead waits only while its last operation could still be delivered here.
func TestFetchAfterForgottenView(t *testing.T) {
	f := newFloorFixture(t)
	for _, view := range []ids.ViewID{f.n.view.ID, f.n.view.ID + 1} {
		q := wire.FetchReq{After: position{Version: ids.MakeVersion(view, 70), Time: f.n.cfg.Physical() + 1}}
		if ready, _ := f.n.canServeFetch(q); ready {
			t.Errorf("a request after %v is answered, although that operation may yet arrive", q.After.Version)
		}
		f.pass(2 * idleFloorEvery)
		if ready, _ := f.n.canServeFetch(q); !ready {
			t.Errorf("a request after %v still waits in an idle group", q.After.Version)
		}
	}
}

// G8: a node with corrupt data still starts and serves its log, omitting that data.
func TestCorruptSource(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 1)
	stepUntilServing(t, n, now)
	log := n.cfg.Log.(*memLog)
	for range 3 {
		_, retry, err := n.trySubmit(1, contents.Append{Ino: 7}.Encode(), []byte("precious"), SubmitOptions{})
		if retry != nil || err != nil {
			t.Fatal("submit failed:", err)
		}
	}
	for range 5 {
		n.Step()
	}
	log.corrupt = map[versionlog.LSN]bool{log.lsns[1]: true}
	check := func(n *Node) {
		t.Helper()
		if kind := requestLog(t, n, f, 0, 0).Status; kind != wire.FetchDone {
			t.Fatalf("status = %d, want FetchDone", kind)
		}
		recs, err := wire.ParseFetched(f.sent[0].(wire.FetchResp).Records, position{}, n.cfg.subgroups())
		if err != nil || len(recs) != 3 || recs[0].MetadataOnly() || !recs[1].MetadataOnly() || recs[2].MetadataOnly() {
			t.Fatalf("got %d records, %v; want 3, the second without data", len(recs), err)
		}
	}
	check(n)
	cfg := n.cfg
	cfg.Self.Incarnation, cfg.Index = 2, index.New(index.NewMem(), index.Config{})
	again, err := New(cfg)
	if err != nil {
		t.Fatalf("start with corrupt data: %v", err)
	}
	again.Start(f)
	stepUntilServing(t, again, now)
	check(again)

	// Corrupt metadata may hide records. Skipping it would leave a hole in the peer's log.
	log.torn, f.sent = log.lsns[1], nil
	before := log.recs[0].Header()
	q := wire.FetchReq{After: wire.PositionOf(before)}
	if msg, _, err := again.logServer.readPiece(q, nil, again.fetcher.validUpTo()); err == nil {
		t.Errorf("served the log past corrupt metadata: %+v", msg)
	}
}

// fetchFabric counts fetch requests and records the target of the last one.
type fetchFabric struct {
	silentFabric
	peer  ids.NodeID
	count int
}

func (f *fetchFabric) Send(to ids.NodeID, msg []byte) {
	if _, ok := mustDecode(msg).(wire.FetchReq); ok {
		f.peer, f.count = to, f.count+1
	}
}

// newFetchingNode returns a node that catches up from nodes 2 and 3, and has asked node 2.
func newFetchingNode(t *testing.T) (n *Node, f *fetchFabric, now *time.Duration) {
	t.Helper()
	f = &fetchFabric{}
	n, now = newManualNode(t, f, 3)
	n.fetcher.start([]ids.NodeID{2, 3}, 0, true)
	return n, f, now
}

// respondEmpty answers n's outstanding fetch request without records.
func respondEmpty(t *testing.T, n *Node, from ids.NodeID, status wire.FetchStatus) {
	t.Helper()
	if err := receive(n, from, wire.FetchResp{After: n.order.last, Status: status}); err != nil {
		t.Fatal(err)
	}
}

// Fetched records are rejected unless both versions and timestamps increase, as the index requires.
func TestFetchedInOrder(t *testing.T) {
	n, f, _ := newFetchingNode(t)
	for _, c := range []struct {
		next position
		ok   bool
	}{
		{position{Version: 1, Time: 6}, false},
		{position{Version: 2, Time: 5}, false},
		{position{Version: 2, Time: 4}, false},
		{position{Version: 2, Time: 6}, true},
	} {
		first, op := position{Version: 1, Time: 5}, create("file")
		msg := wire.FetchResp{Status: wire.FetchDone}
		for k, m := range []position{first, c.next} {
			h := record.Header{
				Origin: 2, Incarnation: 1, Counter: uint64(k + 1), Kind: record.Op,
				Version: m.Version, Timestamp: m.Time,
			}
			msg.Records = append(msg.Records, buildRecord(h, op)...)
		}
		if err := receive(n, f.peer, msg); (err == nil) != c.ok || err != nil && errs.KindOf(err) != errs.Corrupt {
			t.Errorf("%v after %v: %v", c.next, first, err)
		}
	}
}

// G9: catching up ends only after a short round whose records are durable.
func TestCatchesUpAgain(t *testing.T) {
	n, f, now := newFetchingNode(t)
	*now += time.Second
	respondEmpty(t, n, 2, wire.FetchDone)
	n.Synced(n.cfg.Log.End(), nil)
	n.Step()
	if n.fetcher.active == nil || f.count != 2 {
		t.Fatalf("sent %d requests after a slow round, want 2", f.count)
	}
	*now += caughtUpWithin
	respondEmpty(t, n, 2, wire.FetchDone)
	n.fetcher.active.end = n.cfg.Log.End() + 1
	n.Synced(n.cfg.Log.End(), nil)
	n.Step()
	if n.fetcher.active == nil {
		t.Fatal("G9: caught up before the log was durable")
	}
	n.Synced(n.cfg.Log.End()+1, nil)
	n.Step()
	if n.fetcher.active != nil {
		t.Error("fetch did not finish")
	}
}

// Sources take turns, and a silent or disconnected one is skipped.
func TestSourcesTakeTurns(t *testing.T) {
	n, f, now := newFetchingNode(t)
	for range piecesPerSource {
		if f.peer != 2 {
			t.Fatalf("node %d is asked after %d pieces", f.peer, f.count-1)
		}
		respondEmpty(t, n, 2, wire.FetchMore)
	}
	if f.peer != 3 {
		t.Fatal("did not rotate to node 3")
	}
	for began := *now; *now <= began+fetchTimeout; n.Step() {
		*now += n.cfg.Heartbeat
	}
	if f.peer != 2 {
		t.Error("did not skip silent node 3")
	}
	n.fetcher.onPeerDown(2)
	if f.peer != 3 {
		t.Error("did not skip disconnected node 2")
	}
	respondEmpty(t, n, 2, wire.FetchDone)
	if n.fetcher.active.complete {
		t.Error("accepted a response from a removed source")
	}
	n.fetcher.onPeerDown(3)
	if len(n.fetcher.active.sources) != 1 {
		t.Error("removed the last source, which is up to the view core")
	}
}

// G9: a fetch finishes only when it is durable.
func TestCaughtUpWhenDurable(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	n.cfg.Sync = func() {}
	f := &fetch{catchUp: true, complete: true, end: n.syncer.durable + 1, rounds: maxCatchUpRounds}
	n.fetcher.active = f
	n.fetcher.finishIfDurable()
	if n.fetcher.active != f || !n.syncer.inFlight {
		t.Fatal("fetch did not wait for a sync")
	}
	n.onSynced(f.end, nil)
	n.fetcher.finishIfDurable()
	if n.fetcher.active != nil {
		t.Error("fetch did not finish after the sync")
	}
}

// A peer that connects while the sole source is silent becomes a source.
func TestNewSourceIsAsked(t *testing.T) {
	n, f, now := newFetchingNode(t)
	n.fetcher.start([]ids.NodeID{2}, 0, true)
	connect(n, 3)
	n.Step()
	*now += fetchTimeout + 1
	n.Step()
	if f.peer != 3 {
		t.Errorf("node %d was asked last", f.peer)
	}
}

// The sole source is asked again if no valid response arrives.
func TestOnlySourceIsAskedAgain(t *testing.T) {
	n, f, now := newFetchingNode(t)
	n.fetcher.start([]ids.NodeID{2}, 0, true)
	asked := f.count
	msg := wire.FetchResp{Status: wire.FetchDone, Records: []byte("corrupted in transit")}
	if err := receive(n, 2, msg); errs.KindOf(err) != errs.Corrupt {
		t.Fatal(err)
	}
	for began := *now; *now <= began+soleSourceTimeout; n.Step() {
		*now += n.cfg.Heartbeat
	}
	if f.count != asked+1 {
		t.Errorf("retried %d times, want once", f.count-asked)
	}
}

// slowFabric answers fetch and backfill requests after a delay. Each peer handles one at a time.
type slowFabric struct {
	silentFabric
	delay  time.Duration
	now    *time.Duration
	answer func(from ids.NodeID, request wire.Message)
	queued []slowAnswer
}

type slowAnswer struct {
	from    ids.NodeID
	at      time.Duration
	request wire.Message
}

func (f *slowFabric) Send(to ids.NodeID, msg []byte) {
	request := mustDecode(msg)
	switch request.(type) {
	case wire.FetchReq, wire.BackfillReq:
	default:
		return
	}
	starts := *f.now
	for _, a := range f.queued {
		if a.from == to {
			starts = max(starts, a.at)
		}
	}
	f.queued = append(f.queued, slowAnswer{to, starts + f.delay, request})
}

// advance steps n through d of virtual time and delivers the responses that fall due.
func (f *slowFabric) advance(n *Node, d time.Duration) {
	for end := *f.now + d; *f.now < end; n.Step() {
		*f.now += n.cfg.Heartbeat
		f.received++
		queued := f.queued
		f.queued = nil
		for _, a := range queued {
			if a.at > *f.now {
				f.queued = append(f.queued, a)
			}
		}
		for _, a := range queued {
			if a.at <= *f.now {
				f.answer(a.from, a.request)
			}
		}
	}
}

// A fetch completes over links that are slower than its timeout, and soon stops sending duplicates.
func TestFetchOnSlowLinks(t *testing.T) {
	const pieces = 20
	for _, sources := range [][]ids.NodeID{{2}, {2, 3}, {2, 3, 4}} {
		f := &slowFabric{delay: 25 * time.Second}
		n, now := newManualNode(t, f, 4)
		f.now = now
		answers := 0
		f.answer = func(from ids.NodeID, request wire.Message) {
			answers++
			after := request.(wire.FetchReq).After.Version
			seq := after.Seq() + 1
			op, kind := create("file"), wire.FetchMore
			if seq == pieces {
				kind = wire.FetchDone
			}
			h := record.Header{
				Origin: 2, Incarnation: 1, Counter: seq, Kind: record.Op,
				Version: ids.MakeVersion(1, seq), Timestamp: hlc.Timestamp(seq),
			}
			msg := wire.FetchResp{After: after, Status: kind, Records: buildRecord(h, op)}
			if err := receive(n, from, msg); err != nil {
				t.Fatal(err)
			}
		}
		n.fetcher.start(sources, 0, true)
		f.advance(n, 2*pieces*f.delay)
		if got := n.order.last.Seq(); got != pieces || answers > pieces+pieces/2 {
			t.Errorf("sources %v: got %d of %d pieces in %d responses", sources, got, pieces, answers)
		}
	}
}

// V8: a log that extends past the start of a proposed view is truncated only if the view is
// decided.
func TestTruncatesWhenViewIsDecided(t *testing.T) {
	for _, starts := range []bool{true, false} {
		n, f, _ := newBackfillingNode(t, time.Millisecond)
		f.answer = func(ids.NodeID, wire.Message) { t.Error("requested data that will be truncated") }
		op := create("file")
		h := record.Header{
			Origin: 2, Incarnation: 1, Counter: 2, Kind: record.Op,
			Version: ids.MakeVersion(1, 2), Timestamp: 6,
		}
		if err := n.ingest([]record.Record{buildRecord(h, op)}); err != nil {
			t.Fatal(err)
		}
		n.fetcher.start([]ids.NodeID{2}, 7, false)
		if err := receive(n, 2, wire.FetchResp{Ballot: 7, After: h.Version, Status: wire.FetchSourceEnds}); err != nil {
			t.Fatal(err)
		}
		if end := n.logStatus().End; n.Err() != nil || end != 0 {
			t.Fatalf("reported log end %v, err %v; want 0, nil", end, n.Err())
		}
		if !starts {
			n.applyEffects([]views.Effect{{Kind: views.DeliverTrim}})
		}
		n.applyEffects([]views.Effect{{Kind: views.Truncate}})
		var cut *TruncateError
		if errors.As(n.Err(), &cut) != starts {
			t.Errorf("view decided = %v, err = %v", starts, n.Err())
		}
		if end := n.logStatus().End; !starts && end != h.Version {
			t.Errorf("the log ends at %v", end)
		}
	}
}

// A fetched record of a subgroup that does not exist is rejected.
func TestFetchedSubgroupExists(t *testing.T) {
	r := buildRecord(record.Header{Kind: record.Op, Subgroup: 1, Version: 1, Timestamp: 5}, []byte("op"))
	if _, err := wire.ParseFetched(r, position{}, 2); err != nil {
		t.Error(err)
	}
	if _, err := wire.ParseFetched(r, position{}, 1); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("got %v, want errs.Corrupt", err)
	}
}

// A source whose last segment holds only copies still knows the operations before that segment, and
// does not make a peer that has them truncate its log.
func TestSourceEndsInCopies(t *testing.T) {
	c := newSimCluster(t, 1)
	c.start(1)
	r := c.replicas[1]
	h := record.Header{Kind: record.Op, Subgroup: 1, Version: ids.MakeVersion(1, 1), Timestamp: 5}
	data := []byte("precious")
	lsns, err := r.log.Append([]record.Record{buildRecord(h, []byte("op"), data).WithoutData()})
	if err != nil {
		t.Fatal(err)
	}
	meta, err := r.log.Metadata(lsns[0])
	if err != nil {
		t.Fatal(err)
	}
	backfilled, err := versionlog.CopyOf(meta, data)
	if err := errors.Join(err, r.log.Seal(r.log.Active())); err != nil {
		t.Fatal(err)
	}
	if _, err := r.log.Append([]record.Record{backfilled}); err != nil {
		t.Fatal(err)
	}
	resp, _, err := r.logServer.readPiece(wire.FetchReq{After: wire.PositionOf(h)}, nil, r.fetcher.validUpTo())
	if err != nil || resp.Status != wire.FetchDone || len(resp.Records) > 0 {
		t.Errorf("got %+v, %v; want FetchDone without records", resp, err)
	}
}

// In an idle group, compaction can drop the last operation. A replica that has this operation needs nothing, and a
// state transfer would only bring it to the same place, again and again.
func TestCatchUpAtCompactionHorizon(t *testing.T) {
	c := newSimCluster(t, 3)
	c.start(1, 2, 3)
	c.awaitView(1, 2, 3)
	c.submit(1, "last")
	last := c.replicas[1].order.last
	c.runUntil("the delivery", func() bool { return c.replicas[2].order.last == last && c.replicas[3].order.last == last })
	c.net.Crash(3)
	c.replicas[3].Node = nil
	c.awaitView(1, 2)
	for _, r := range []*simReplica{c.replicas[1], c.replicas[2]} {
		segment := r.log.Active()
		err := r.log.Seal(segment)
		if err == nil {
			_, err = r.log.Sync()
		}
		if err == nil {
			dead := func(versionlog.LSN) bool { return false }
			_, _, err = r.log.Compact(segment, versionlog.CompactOptions{
				Live: dead, Sparse: true, Force: true, Throttle: func(int) error { return nil },
			})
		}
		if _, horizon := r.log.CompactionHorizon(); err != nil || horizon != last {
			t.Fatalf("the horizon is %v, want %v: %v", horizon, last, err)
		}
	}
	c.start(3) // it cannot receive a state transfer
	c.awaitView(1, 2, 3)
	c.submit(3, "next")
}
