package shards

import (
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/internal/wire"
	"dfs/versionlog/record"
)

// member2of3 returns a node in an open view with node 2, while node 3 is absent, and a function
// that appends a record with the given amount of data to its log.
func member2of3(t *testing.T, f *rowFabric) (n *Node, write func(bytes int)) {
	t.Helper()
	n, _ = newManualNode(t, f, 3)
	n.activate(viewOf(n, 2, 2), false)
	n.view.open = true
	n.order.outbox = n.order.mc.Outbox()
	last := uint64(0)
	return n, func(bytes int) {
		t.Helper()
		last++
		h := record.Header{
			Kind: record.Op, Subgroup: 1,
			Version: ids.MakeVersion(1, last), Timestamp: hlc.Timestamp(last),
			Origin: 2, Incarnation: 1, Counter: last,
		}
		_, err := n.cfg.Log.Append([]record.Record{buildRecord(h, []byte{0}, make([]byte, bytes))})
		if err != nil {
			t.Fatal(err)
		}
		n.stepView(n.view)
	}
}

// While a node catches up, members write at most half of what it is served. Small operations have
// an extra ring of credit.
func TestCatchUpThrottleCredit(t *testing.T) {
	f := &rowFabric{}
	n, write := member2of3(t, f)
	now := n.cfg.Monotonic()
	n.cfg.Monotonic = func() time.Duration { return now }
	l := n.view.table.Layout()
	serveBytes := func(bytes int) {
		f.table[l.RowWords()+int(l.CatchUpBytes())] += uint64(bytes)
		n.stepView(n.view)
	}
	var retry <-chan struct{}
	waits := func(bytes int) bool {
		t.Helper()
		_, r, err := n.trySubmit(1, contents.Write{Ino: 2}.Encode(), make([]byte, bytes), SubmitOptions{})
		if err != nil {
			t.Fatal(err)
		}
		retry = r
		return r != nil
	}
	ring := n.cfg.RingBytes
	write(3 * ring)
	if waits(bulkBytes) {
		t.Fatal("throttled although no node is catching up")
	}
	serveBytes(wire.PieceBytes)
	if waits(bulkBytes) {
		t.Error("throttled although the log has not grown")
	}
	write(ring + 4*wire.PieceBytes)
	if !waits(bulkBytes) {
		t.Error("not throttled after the credit ran out")
	}
	woken := retry
	if waits(1) {
		t.Error("small operation throttled like bulk data")
	}
	serveBytes(7 * wire.PieceBytes)
	if !waits(bulkBytes) {
		t.Error("not throttled after writing more than half of the bytes served")
	}
	select {
	case <-woken:
	default:
		t.Error("submitter not woken by new credit")
	}
	serveBytes(2 * wire.PieceBytes)
	if waits(bulkBytes) {
		t.Error("throttled after writing less than half of the bytes served")
	}
	write(3 * ring)
	if !waits(1) {
		t.Error("small operation not throttled after its extra credit ran out")
	}
	woken = retry
	now += minCatchUpIdle
	if waits(bulkBytes) {
		t.Error("throttled for a node that makes no progress")
	}
	n.stepView(n.view)
	select {
	case <-woken:
	default:
		t.Error("submitter not woken when the throttle lapsed")
	}
}

// The throttle holds even if each piece takes longer than minCatchUpIdle, until the node
// disconnects.
func TestCatchUpThrottleOnSlowLink(t *testing.T) {
	f := &rowFabric{}
	n, write := member2of3(t, f)
	now := time.Hour
	n.cfg.Monotonic = func() time.Duration { return now }
	l := n.view.table.Layout()
	waits := func() bool {
		t.Helper()
		n.stepView(n.view)
		_, retry, err := n.trySubmit(1, contents.Write{Ino: 2}.Encode(), make([]byte, bulkBytes), SubmitOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return retry != nil
	}
	const turn = 3 * minCatchUpIdle
	for range 3 {
		now += turn
		f.table[l.RowWords()+int(l.CatchUpBytes())] += wire.PieceBytes
		n.stepView(n.view)
		write(n.cfg.RingBytes + wire.PieceBytes)
	}
	now += turn
	if !waits() {
		t.Error("not throttled for a node that fetches a piece every three seconds")
	}
	n.Events().Down(3, errs.New(errs.Unavailable, "disconnected"))
	n.loop.RunEvents()
	if waits() {
		t.Error("throttled for a disconnected node")
	}
}

// Bytes served count for the throttle only if they go to a non-member.
func TestServedBytesAreCounted(t *testing.T) {
	n, write := member2of3(t, &rowFabric{})
	write(100)
	ask := func(peer ids.NodeID) uint64 {
		t.Helper()
		if err := receive(n, peer, wire.FetchReq{}); err != nil {
			t.Fatal(err)
		}
		n.Step()
		return n.view.table.Get(n.view.table.Layout().CatchUpBytes())
	}
	if counted := ask(2); counted != 0 {
		t.Errorf("counted %d bytes served to a member", counted)
	}
	if counted := ask(3); counted == 0 {
		t.Error("fetch by node 3 was not counted")
	}
	counted := ask(2)
	if err := receive(n, 3, wire.BackfillReq{Versions: []ids.Version{ids.MakeVersion(1, 1)}}); err != nil {
		t.Fatal(err)
	}
	n.Step()
	if n.view.table.Get(n.view.table.Layout().CatchUpBytes()) < counted+100 {
		t.Error("backfill by node 3 was not counted")
	}
}

// A long catch-up pauses half of the time while callers wait for syncs, and never otherwise.
func TestCatchUpPauses(t *testing.T) {
	n, _ := member2of3(t, &rowFabric{})
	var wall time.Duration
	n.cfg.Monotonic = func() time.Duration { return time.Hour }
	n.cfg.Physical = func() hlc.Timestamp { return hlc.Timestamp(wall) }
	held := func(from ids.NodeID) (turns int) {
		for wall = 0; wall < 4*pacePeriod; wall += pacePeriod {
			if n.resumeCatchUp(); len(n.pacer.held) > 0 {
				t.Fatal("a request is held beyond its pause")
			}
			if n.holdCatchUp(from, wire.FetchReq{}) {
				turns++
			}
		}
		n.pacer.held = nil
		return turns
	}
	if n.syncer.onSyncCall(); held(3) != 0 {
		t.Error("a short catch-up pauses")
	}
	if n.countServed(3, paceAfterBytes+1); held(3) != 2 || held(2) != 0 {
		t.Errorf("of 4 turns, a new replica pauses in %d, and a member in %d", held(3), held(2))
	}
	if n.syncer.eagerUntil = 0; held(3) != 0 {
		t.Error("the catch-up pauses although nobody waits")
	}
}
