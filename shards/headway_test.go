package shards

import (
	"encoding/binary"
	"testing"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/versionlog/record"
	"dfs/views"
)

// member2of3 returns a node in an open view with node 2, of three configured nodes, and a function that puts so many bytes into its log.
func member2of3(t *testing.T, f *rowFabric) (n *Node, write func(bytes int)) {
	t.Helper()
	n, _ = alone(t, f, 3)
	n.activate(views.View{ID: 2, Members: []views.Member{n.cfg.Self, {Node: 2, Incarnation: 1}}, Nodes: n.cfg.Nodes}, false)
	n.view.open = true
	n.orders[0].outbox = n.orders[0].mc.Outbox()
	last := uint64(0)
	return n, func(bytes int) {
		t.Helper()
		last++
		h := record.Header{Kind: record.Op, Subgroup: 1, Version: ids.MakeVersion(1, last), Timestamp: hlc.Timestamp(last), Origin: 2, Incarnation: 1, Counter: last}
		size := record.Size(1, bytes)
		if _, err := n.cfg.Log.Append([]record.Record{record.Build(make([]byte, size), h, []byte{0}, make([]byte, bytes))}); err != nil {
			t.Fatal(err)
		}
		n.stepView(n.view)
	}
}

// While a node catches up, the members write no more than half of what it gets; small things wait only when they are too much by themselves.
func TestWritersLetOthersCatchUp(t *testing.T) {
	f := &rowFabric{}
	n, write := member2of3(t, f)
	now := n.cfg.Monotonic()
	n.cfg.Monotonic = func() time.Duration { return now }
	l := n.view.table.Layout()
	give := func(bytes int) {
		f.table[l.RowWords()+int(l.CatchUpBytes())] += uint64(bytes)
		n.stepView(n.view)
	}
	var room <-chan struct{}
	waits := func(bytes int) bool {
		t.Helper()
		_, r, err := n.TrySubmit(1, objects.Write{Ino: 2}.Encode(), make([]byte, bytes))
		if err != nil {
			t.Fatal(err)
		}
		room = r
		return r != nil
	}
	ring := n.cfg.RingBytes
	if write(3 * ring); waits(bulk) {
		t.Fatal("nobody catches up, and data waits")
	}
	if give(piece); waits(bulk) {
		t.Error("data waits though the log has not grown")
	}
	if write(ring + 4*piece); !waits(bulk) {
		t.Error("data does not wait for who gets less than is written")
	}
	woken := room
	if waits(1) {
		t.Error("what is small waits as if it were bulk")
	}
	if give(7 * piece); !waits(bulk) {
		t.Error("more is written than half of what is got")
	}
	select {
	case <-woken:
	default:
		t.Error("who waits is not told that there may be room")
	}
	if give(2 * piece); waits(bulk) {
		t.Error("less is written than half of what is got, and data waits")
	}
	if write(3 * ring); !waits(1) {
		t.Error("small things may outrun who catches up")
	}
	woken = room
	if now += getsOn; waits(bulk) {
		t.Error("data waits for who does not get on")
	}
	n.stepView(n.view)
	select {
	case <-woken:
	default:
		t.Error("who waited for one that does not get on still does")
	}
}

// On a slow link a piece takes longer than who does not get on is waited for. It is waited for all the same, as long as the node is there.
func TestWritersLetASlowOneCatchUp(t *testing.T) {
	f := &rowFabric{}
	n, write := member2of3(t, f)
	now := time.Hour
	n.cfg.Monotonic = func() time.Duration { return now }
	l := n.view.table.Layout()
	waits := func() bool {
		t.Helper()
		n.stepView(n.view)
		_, room, err := n.TrySubmit(1, objects.Write{Ino: 2}.Encode(), make([]byte, bulk))
		if err != nil {
			t.Fatal(err)
		}
		return room != nil
	}
	const turn = 3 * getsOn
	for range 3 {
		now += turn
		f.table[l.RowWords()+int(l.CatchUpBytes())] += piece
		n.stepView(n.view)
		write(n.cfg.RingBytes + piece)
	}
	if now += turn; !waits() {
		t.Error("data does not wait for who gets a piece every three seconds")
	}
	n.Events().Down(3, errs.New(errs.Unavailable, "gone again"))
	if n.takeEvents(); waits() {
		t.Error("data waits for who is gone again")
	}
}

// What a node gets that is not in the view is counted, and that of a member is not.
func TestGivenIsCounted(t *testing.T) {
	n, write := member2of3(t, &rowFabric{})
	write(100)
	ask := func(peer ids.NodeID) uint64 {
		t.Helper()
		if err := n.onFetch(peer, make([]byte, requestHead+n.wantsBytes())); err != nil {
			t.Fatal(err)
		}
		n.Step()
		return n.view.table.Get(n.view.table.Layout().CatchUpBytes())
	}
	if given := ask(2); given != 0 {
		t.Errorf("a member got %d bytes", given)
	}
	if given := ask(3); given == 0 {
		t.Error("what node 3 got is not counted")
	}
	given := ask(2)
	if err := n.onFillWanted(3, binary.LittleEndian.AppendUint64(make([]byte, 8), uint64(ids.MakeVersion(1, 1)))); err != nil {
		t.Fatal(err)
	}
	if n.Step(); n.view.table.Get(n.view.table.Layout().CatchUpBytes()) < given+100 {
		t.Error("the data that node 3 got is not counted")
	}
}
