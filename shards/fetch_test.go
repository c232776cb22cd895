package shards

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/objects"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// request asks a node for its log after an operation, as a peer that catches up, and returns what kind of reply that gets.
func request(t *testing.T, n *Node, f *silentFabric, after ids.Version, stamp hlc.Timestamp) byte {
	t.Helper()
	le := binary.LittleEndian
	msg := le.AppendUint64(le.AppendUint16(le.AppendUint64(nil, 0), 0), uint64(after))
	msg = le.AppendUint64(msg, uint64(stamp))
	f.sent = nil
	err := n.onFetch(2, append(msg, bytes.Repeat([]byte{0xff}, n.wantsBytes())...)) // all data
	if n.Step(); err != nil || len(f.sent) != 1 || f.sent[0][0] != forReply {
		t.Fatalf("request for what is after %v: %v, answered by %x", after, err, f.sent)
	}
	return f.sent[0][firstByte+replyHead-1]
}

// A node that is to cut its log is told so as often as it asks: it may not have heard it.
func TestCutAgain(t *testing.T) {
	f := &silentFabric{}
	n, now := alone(t, f, 1)
	serve(t, n, now)
	lost := ids.MakeVersion(n.view.ID-1, 7)
	for range 3 {
		if kind := request(t, n, f, lost, 0); kind != replyEnds {
			t.Fatalf("a node whose log goes on where none does gets a reply of kind %d, want %d", kind, replyEnds)
		}
	}
}

// A node whose disk has damaged some data starts all the same, and gives others its log: without that data, which they get
// elsewhere.
func TestDamagedSource(t *testing.T) {
	f := &silentFabric{}
	n, now := alone(t, f, 1)
	serve(t, n, now)
	log := n.cfg.Log.(*memLog)
	for range 3 {
		if _, room, err := n.TrySubmit(1, objects.Append{Ino: 7}.Encode(), []byte("precious")); room != nil || err != nil {
			t.Fatal("an operation is refused", err)
		}
	}
	for range 5 {
		n.Step()
	}
	log.bad = map[versionlog.LSN]bool{log.lsns[1]: true}
	check := func(n *Node) {
		t.Helper()
		if kind := request(t, n, f, 0, 0); kind != replyLast {
			t.Fatalf("the reply is of kind %d", kind)
		}
		recs, err := fetched(f.sent[0][firstByte+replyHead:], moment{}, len(n.subs))
		if err != nil || len(recs) != 3 || recs[0].Hollow() || !recs[1].Hollow() || recs[2].Hollow() {
			t.Fatalf("%d records come, %v", len(recs), err)
		}
	}
	check(n)
	cfg := n.cfg
	cfg.Self.Incarnation, cfg.Index = 2, index.New(index.NewMem(), index.Config{})
	again, err := New(cfg)
	if err != nil {
		t.Fatalf("with damaged data a node does not start: %v", err)
	}
	again.Start(f)
	serve(t, again, now)
	check(again)

	// Behind a head that it could not read, records may be left out, and who gets the rest would have to cut its log.
	log.torn, f.sent = log.lsns[1], nil
	before := log.recs[0].Header()
	q := fetchRequest{peer: 2, after: before.Version, stamp: before.Timestamp, wants: make([]byte, again.wantsBytes())}
	if msg, _, err := again.readPiece(q, fetchPlace{}, false, again.goodUpTo()); err == nil {
		t.Errorf("the log is served beyond a head that is damaged: %x", msg)
	}
}

// What a source sent to an earlier life of a node, over the link of this one, is no answer to a read of this life.
func TestLateAnswer(t *testing.T) {
	data := []byte("data that others keep")
	head := record.Build(make([]byte, record.Size(2, len(data))), record.Header{Kind: record.Op, Version: 7, Subgroup: 1}, []byte("op"), data).Hollowed()
	ask := func(life uint32) (n *Node, w *unitRead, number []byte) {
		f := &silentFabric{}
		n, _ = inLife(t, life, f, 2)
		come(n, 2)
		n.Step()
		w = &unitRead{answer: newAnswer(), key: unitKey{7, 0}, head: head, sub: 1, size: len(data)}
		n.startRead(w)
		if len(f.sent) != 1 || f.sent[0][0] != forReadWanted {
			t.Fatalf("a read of what node 2 keeps sends %x", f.sent)
		}
		return n, w, f.sent[0][firstByte : firstByte+8]
	}
	_, _, late := ask(1)
	n, w, number := ask(2)
	if err := n.onRead(2, append(append(late[:8:8], readFound), make([]byte, len(data))...)); err != nil || w.peer != 2 || w.tried != 1 {
		t.Fatalf("an answer to the life before is taken: %v, then node %d is asked, the %d. time", err, w.peer, w.tried)
	}
	if err := n.onRead(2, append(append(number[:8:8], readFound), data...)); err != nil || string(w.data) != string(data) {
		t.Fatalf("read %q, %v", w.data, err)
	}
	n, w, number = ask(3)
	if err := n.onRead(2, append(number[:8:8], readGone)); err != nil || errs.KindOf(w.err) != errs.Stale {
		t.Fatalf("a read of what was let go meanwhile ends with %v, %v", w.err, err)
	}
}

// askedFabric remembers who was asked for pieces last, and how often anyone was.
type askedFabric struct {
	silentFabric
	peer  ids.NodeID
	count int
}

func (f *askedFabric) Send(to ids.NodeID, msg []byte) {
	if msg[0] == forFetch {
		f.peer, f.count = to, f.count+1
	}
}

// fetcher returns a node that catches up with nodes 2 and 3, of which 2 is asked first.
func fetcher(t *testing.T) (n *Node, f *askedFabric, now *time.Duration) {
	t.Helper()
	f = &askedFabric{}
	n, now = alone(t, f, 3)
	n.startFetch([]ids.NodeID{2, 3}, 0, true, [][]ids.NodeID{{1, 2, 3}})
	return n, f, now
}

// reply answers the present request with nothing.
func (n *Node) replyNothing(t *testing.T, from ids.NodeID, kind byte) {
	t.Helper()
	le := binary.LittleEndian
	msg := le.AppendUint16(le.AppendUint64(nil, 0), 0)
	if err := n.onReply(from, append(le.AppendUint64(msg, uint64(n.orders[0].last)), kind)); err != nil {
		t.Fatal(err)
	}
}

// What a peer sends as its log is refused unless it goes on where this one ends: by its versions, and by its times, on which the index relies.
func TestFetchedInOrder(t *testing.T) {
	n, f, _ := fetcher(t)
	for _, c := range []struct {
		first, next moment
		ok          bool
	}{
		{moment{1, 5}, moment{1, 6}, false}, {moment{1, 5}, moment{2, 5}, false}, {moment{1, 5}, moment{2, 4}, false}, {moment{1, 5}, moment{2, 6}, true},
	} {
		le, op := binary.LittleEndian, create("file")
		msg := append(le.AppendUint64(le.AppendUint16(make([]byte, 8), 0), 0), replyLast)
		for k, m := range []moment{c.first, c.next} {
			h := record.Header{Origin: 2, Incarnation: 1, Counter: uint64(k + 1), Kind: record.Op, Version: m.ver, Timestamp: m.at}
			msg = append(msg, record.Build(make([]byte, record.Size(len(op), 0)), h, op)...)
		}
		if err := n.onReply(f.peer, msg); (err == nil) != c.ok || err != nil && errs.KindOf(err) != errs.Corrupt {
			t.Errorf("%v after %v: %v", c.next, c.first, err)
		}
	}
}

// G9: what came is durable before this node says that it has caught up, and it does not say so when it asked long ago.
func TestCatchesUpAgain(t *testing.T) {
	n, f, now := fetcher(t)
	*now += time.Second
	n.replyNothing(t, 2, replyLast)
	n.Synced(n.cfg.Log.End(), nil)
	n.Step()
	if n.fetching == nil || f.count != 2 {
		t.Fatalf("after a second of fetching: asked %d times", f.count)
	}
	*now += fetchSoon
	n.replyNothing(t, 2, replyLast)
	n.fetching.end = n.cfg.Log.End() + 1
	n.Synced(n.cfg.Log.End(), nil)
	if n.Step(); n.fetching == nil {
		t.Fatal("G9: what came is not durable")
	}
	n.Synced(n.cfg.Log.End()+1, nil)
	if n.Step(); n.fetching != nil {
		t.Error("it does not come to an end")
	}
}

// Sources take turns; one that does not answer, or that there is no link to any more, is passed over.
func TestSourcesTakeTurns(t *testing.T) {
	n, f, now := fetcher(t)
	for range fetchTurn {
		if f.peer != 2 {
			t.Fatalf("node %d is asked after %d pieces", f.peer, f.count-1)
		}
		n.replyNothing(t, 2, replyMore)
	}
	if f.peer != 3 {
		t.Fatal("node 3 is not asked in its turn")
	}
	for began := *now; *now <= began+fetchPatience; n.Step() {
		*now += n.cfg.Heartbeat
	}
	if f.peer != 2 {
		t.Error("node 3 is waited for")
	}
	if n.lostFetchSource(2); f.peer != 3 {
		t.Error("node 2 is waited for, to which there is no link")
	}
	n.replyNothing(t, 2, replyLast)
	if n.fetching.came {
		t.Error("a reply of one that was given up is taken")
	}
	n.lostFetchSource(3)
	if len(n.fetching.sources) != 1 {
		t.Error("there is no source left; that is for the membership to say")
	}
}

// Who asks for records gets the data of the shards that it wants, of others the heads.
func TestSourceSendsWhatIsWanted(t *testing.T) {
	n, _ := alone(t, &askedFabric{}, 3)
	var recs []record.Record
	for sub := range ids.Subgroup(2) {
		h := record.Header{Kind: record.Op, Subgroup: sub, Version: ids.MakeVersion(1, uint64(sub)+1), Timestamp: 5 + hlc.Timestamp(sub), Origin: 2, Incarnation: 1, Counter: uint64(sub) + 1}
		recs = append(recs, record.Build(make([]byte, record.Size(2, 9)), h, []byte("op"), []byte("some data")))
	}
	if _, err := n.cfg.Log.Append(recs); err != nil {
		t.Fatal(err)
	}
	msg, next, err := n.readPiece(fetchRequest{peer: 2, wants: []byte{1}}, fetchPlace{}, false, n.goodUpTo())
	if err != nil || next.after != ids.MakeVersion(1, 2) {
		t.Fatalf("%+v, %v", next, err)
	}
	got, err := fetched(msg[firstByte+replyHead:], moment{}, len(n.subs))
	if err != nil || len(got) != 2 || !bytes.Equal(got[0].Data(), recs[0].Data()) || !got[1].Hollow() {
		t.Errorf("got %d records, %v", len(got), err)
	}
	if _, err := fetched(msg[firstByte+replyHead:], moment{}, 1); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("a record for a subgroup that does not exist: %v", err)
	}
}

// G9: a node says that it has caught up when that is durable, not before.
func TestCaughtUpWhenDurable(t *testing.T) {
	n, now := alone(t, &silentFabric{}, 1)
	serve(t, n, now)
	n.cfg.Sync = func() {}
	f := &fetch{ahead: true, came: true, end: n.durable + 1, rounds: fetchRounds}
	n.fetching = f
	n.endFetch()
	if n.fetching != f || !n.syncing {
		t.Fatal("what is not durable counts as caught up")
	}
	n.onSynced(f.end, nil)
	n.endFetch()
	if n.fetching != nil {
		t.Error("what is durable does not")
	}
}

// Whoever can be reached again while the only source is silent is asked.
func TestNewSourceIsAsked(t *testing.T) {
	n, f, now := fetcher(t)
	n.startFetch([]ids.NodeID{2}, 0, true, [][]ids.NodeID{{1, 2, 3}})
	come(n, 3)
	n.Step()
	*now += fetchPatience + 1
	if n.Step(); f.peer != 3 {
		t.Errorf("node %d was asked last", f.peer)
	}
}

// The only source is asked again when what it sent made no sense, or when it could not read its log and sent nothing.
func TestOnlySourceIsAskedAgain(t *testing.T) {
	n, f, now := fetcher(t)
	n.startFetch([]ids.NodeID{2}, 0, true, [][]ids.NodeID{{1, 2, 3}})
	asked := f.count
	msg := binary.LittleEndian.AppendUint16(make([]byte, 8), 0)
	msg = append(binary.LittleEndian.AppendUint64(msg, 0), replyLast)
	if err := n.onReply(2, append(msg, "damaged on its way"...)); errs.KindOf(err) != errs.Corrupt {
		t.Fatal(err)
	}
	for began := *now; *now <= began+fetchOnly; n.Step() {
		*now += n.cfg.Heartbeat
	}
	if f.count != asked+1 {
		t.Errorf("it is asked %d times more, want once", f.count-asked)
	}
}

// slowFabric brings an answer to each request, one after the other from each peer, and each takes a while.
type slowFabric struct {
	silentFabric
	takes  time.Duration
	now    *time.Duration
	answer func(from ids.NodeID, request []byte)
	coming []slowAnswer
}

type slowAnswer struct {
	from    ids.NodeID
	at      time.Duration
	request []byte
}

func (f *slowFabric) Send(to ids.NodeID, msg []byte) {
	if msg[0] != forFetch && msg[0] != forFill {
		return
	}
	begins := *f.now
	for _, a := range f.coming {
		if a.from == to {
			begins = max(begins, a.at)
		}
	}
	f.coming = append(f.coming, slowAnswer{to, begins + f.takes, msg[firstByte:]})
}

// pass lets time pass, in which answers come.
func (f *slowFabric) pass(n *Node, d time.Duration) {
	for end := *f.now + d; *f.now < end; n.Step() {
		*f.now += n.cfg.Heartbeat
		f.heard++
		coming := f.coming
		f.coming = nil
		for _, a := range coming {
			if a.at > *f.now {
				f.coming = append(f.coming, a)
			}
		}
		for _, a := range coming {
			if a.at <= *f.now {
				f.answer(a.from, a.request)
			}
		}
	}
}

// On a link so slow that another source is asked before a piece has come, the log is fetched all the same, and soon without asking for
// pieces twice.
func TestFetchOnSlowLinks(t *testing.T) {
	const pieces = 20
	for _, sources := range [][]ids.NodeID{{2}, {2, 3}, {2, 3, 4}} {
		f := &slowFabric{takes: 25 * time.Second}
		n, now := alone(t, f, 4)
		f.now = now
		answers := 0
		f.answer = func(from ids.NodeID, request []byte) {
			answers++
			seq := ids.Version(binary.LittleEndian.Uint64(request[10:])).Seq() + 1
			op, kind := create("file"), byte(replyMore)
			if seq == pieces {
				kind = replyLast
			}
			h := record.Header{Origin: 2, Incarnation: 1, Counter: seq, Kind: record.Op, Version: ids.MakeVersion(1, seq), Timestamp: hlc.Timestamp(seq)}
			msg := append(append([]byte(nil), request[:fetchHead]...), kind)
			if err := n.onReply(from, append(msg, record.Build(make([]byte, record.Size(len(op), 0)), h, op)...)); err != nil {
				t.Fatal(err)
			}
		}
		n.startFetch(sources, 0, true, [][]ids.NodeID{{1, 2, 3, 4}})
		f.pass(n, 2*pieces*f.takes)
		if got := n.orders[0].last.Seq(); got != pieces || answers > pieces+pieces/2 {
			t.Errorf("from nodes %v %d of %d pieces came, with %d answers", sources, got, pieces, answers)
		}
	}
}

// filler returns a node that lacks the data of a record, which nodes 2 and 3 send when they are asked; asked counts that.
func filler(t *testing.T, takes time.Duration) (n *Node, f *slowFabric, asked *int) {
	t.Helper()
	f, asked = &slowFabric{takes: takes}, new(int)
	n, f.now = alone(t, f, 3)
	data := make([]byte, 5000)
	h := record.Header{Origin: 2, Incarnation: 1, Counter: 1, Kind: record.Op, Subgroup: 1, Version: ids.MakeVersion(1, 1), Timestamp: 5}
	op := objects.Write{Ino: 7}.Encode()
	full := record.Build(make([]byte, record.Size(len(op), len(data))), h, op, data)
	f.answer = func(from ids.NodeID, request []byte) {
		*asked++
		if err := n.onFilled(from, append(request[:8:8], full...)); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.ingest(n.orders[0], []record.Record{full.Hollowed()}); err != nil {
		t.Fatal(err)
	}
	come(n, 2)
	come(n, 3)
	n.Step()
	return n, f, asked
}

// Data comes also over links on which a batch takes longer than another source is usually waited for.
func TestFillOnSlowLinks(t *testing.T) {
	n, f, asked := filler(t, 15*time.Second)
	done := false
	n.startFill(newHomes([][]ids.NodeID{{1, 2, 3}}, 1, 3), false, func() { done = true })
	if f.pass(n, 3*time.Minute); !done {
		t.Errorf("the data came %d times and was not taken", *asked)
	}
}

// While the log is full, data that finds no room is not fetched again and again; it is when there is room.
func TestNoRoomToFill(t *testing.T) {
	n, f, asked := filler(t, time.Millisecond)
	log := &fullLog{memLog: n.cfg.Log.(*memLog), full: true}
	n.cfg.Log = log
	done := false
	n.startFill(newHomes([][]ids.NodeID{{1, 2, 3}}, 1, 3), false, func() { done = true })
	if f.pass(n, 5*time.Minute); *asked > 10 || done {
		t.Errorf("in five minutes without room the data was fetched %d times; it is here: %v", *asked, done)
	}
	log.full = false
	if f.pass(n, 2*mostPatience); !done {
		t.Error("with room again the data is not fetched")
	}
}

// Nobody waits for a node that has no room for the data that it lacks.
func TestNoRoomToFillInHaste(t *testing.T) {
	n, f, _ := filler(t, time.Millisecond)
	n.cfg.Log = &fullLog{memLog: n.cfg.Log.(*memLog), full: true}
	n.startFill(newHomes([][]ids.NodeID{{1, 2, 3}}, 1, 3), true, func() {})
	if f.pass(n, time.Second); !n.absence.away || n.fill != nil {
		t.Errorf("it abstains: %v", n.absence.away)
	}
}

// Data that nobody has any more holds up neither a view that is to begin, nor a node that comes back; it is asked for again when another
// node is there, or somebody wants the log to be looked through.
func TestMissingEverywhere(t *testing.T) {
	for _, c := range []struct {
		what  string
		ahead bool
		away  bool // node 3 is
	}{
		{"a view is to begin", false, true},
		{"all nodes are there", true, false},
		{"a node comes back", true, true},
	} {
		n, f, _ := filler(t, time.Millisecond)
		has := f.answer
		f.answer = func(from ids.NodeID, request []byte) {
			if err := n.onFilled(from, request[:8:8]); err != nil {
				t.Fatal(err)
			}
		}
		if c.away {
			n.Events().Down(3, errs.Unavailable)
			n.Step()
		}
		n.aims = newHomes([][]ids.NodeID{{1, 2, 3}}, 1, 3)
		fetching := &fetch{sources: []ids.NodeID{2}, ahead: c.ahead, order: len(n.orders)}
		n.fetching = fetching
		n.startFill(n.aims, true, func() { n.fetchedAll(fetching) })
		if f.pass(n, fillHope); fetching.came {
			t.Errorf("%s: it is not waited for whoever may have the data", c.what)
		}
		if f.pass(n, 2*time.Second); !fetching.came || n.absence.away || n.lacksAny(&n.aims) {
			t.Errorf("%s: nobody has the data, and the node waits for it", c.what)
		}
		if f.answer = has; c.away {
			come(n, 3)
		} else if _, err := n.Scrub(0, 1); err != nil {
			t.Fatal(err)
		}
		if n.Step(); !n.lacksAny(&n.aims) {
			t.Errorf("%s: the data is not asked for again", c.what)
		}
		done := false
		n.startFill(n.aims, true, func() { done = true })
		if f.pass(n, time.Second); !done || n.missing[1].some {
			t.Errorf("%s: what another node has does not come", c.what)
		}
	}
}

// V8: a log that goes on where the next view is to begin is cut when that view is decided, and not for one that comes to nothing.
func TestCutWhenFinal(t *testing.T) {
	for _, begins := range []bool{true, false} {
		n, f, _ := filler(t, time.Millisecond)
		f.answer = func(ids.NodeID, []byte) { t.Error("data is asked for that is to be cut") }
		op := create("file")
		h := record.Header{Origin: 2, Incarnation: 1, Counter: 2, Kind: record.Op, Version: ids.MakeVersion(1, 2), Timestamp: 6}
		if err := n.ingest(n.orders[0], []record.Record{record.Build(make([]byte, record.Size(len(op), 0)), h, op)}); err != nil {
			t.Fatal(err)
		}
		n.startFetch([]ids.NodeID{2}, 7, false, [][]ids.NodeID{{1, 2, 3}})
		le := binary.LittleEndian
		msg := le.AppendUint64(le.AppendUint16(le.AppendUint64(nil, 7), 0), uint64(h.Version))
		if err := n.onReply(2, le.AppendUint64(append(msg, replyEnds), 0)); err != nil {
			t.Fatal(err)
		}
		if end := n.ends().End[0]; n.Err() != nil || end != 0 {
			t.Fatalf("the log ends at %v as far as others know, and the node says %v", end, n.Err())
		}
		if !begins {
			n.carryOut([]views.Effect{{Kind: views.DeliverTrim}})
		}
		n.carryOut([]views.Effect{{Kind: views.Truncate}})
		var cut *CutError
		if errors.As(n.Err(), &cut) != begins {
			t.Errorf("the view begins: %v; the node says %v", begins, n.Err())
		}
		if end := n.ends().End[0]; !begins && end != h.Version {
			t.Errorf("the log ends at %v", end)
		}
	}
}
