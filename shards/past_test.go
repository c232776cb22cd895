package shards

import (
	"errors"
	"testing"
	"time"

	"dfs/internal/errs"
	"dfs/internal/fabric"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/sst"
	"dfs/views"
)

// G13: who asks for what is behind an operation that is another one here is told so, and stops.
func TestFetchFromOtherPast(t *testing.T) {
	f := &silentFabric{}
	n, now := alone(t, f, 1)
	serve(t, n, now)
	if _, room, err := n.TrySubmit(1, objects.Append{Ino: 7}.Encode(), []byte("precious")); room != nil || err != nil {
		t.Fatal("an operation is refused", err)
	}
	for range 5 {
		n.Step()
	}
	o := n.orders[0]
	if kind := request(t, n, f, o.last, o.stamp); kind != replyLast {
		t.Errorf("a peer with the same history gets a reply of kind %d", kind)
	}
	if kind := request(t, n, f, o.last, o.stamp+1); kind != replyPast {
		t.Errorf("a peer with another history gets a reply of kind %d", kind)
	}
	asks, _, _ := fetcher(t)
	asks.replyNothing(t, 2, replyPast)
	if past := (*PastError)(nil); !errors.As(asks.Err(), &past) || errs.KindOf(asks.Err()) != errs.Corrupt {
		t.Errorf("it goes on with %v", asks.Err())
	}
}

// G13: of the members of a view those stop whose log ended with something else than that of most.
func TestMembersWithOtherPast(t *testing.T) {
	for _, c := range []struct {
		stamps []hlc.Timestamp // of the others
		stops  bool
	}{
		{nil, false}, {[]hlc.Timestamp{5}, false}, {[]hlc.Timestamp{6}, true}, {[]hlc.Timestamp{5, 6}, false}, {[]hlc.Timestamp{6, 6}, true},
		{[]hlc.Timestamp{5, 6, 6}, true}, {[]hlc.Timestamp{5, 5, 6, 6}, false},
	} {
		n, _ := alone(t, &silentFabric{}, 1)
		n.orders[0].stamp = 5
		layout := sst.Layout{Members: len(c.stamps) + 1, Groups: 1}
		words := fabric.Words(fabric.Alloc(layout.Words() * 8))
		v := &activeView{table: sst.New(layout, 0, words), snap: sst.NewSnapshot(layout)}
		v.table.Set(layout.TailFingerprint(), n.past())
		v.Members = []views.Member{{Node: 1}}
		for i, stamp := range c.stamps {
			v.Members = append(v.Members, views.Member{Node: ids.NodeID(i + 2)})
			words[(i+1)*layout.RowWords()+int(layout.TailFingerprint())] = uint64(stamp)
		}
		if err := v.table.Snapshot(v.snap); err != nil {
			t.Fatal(err)
		}
		if n.comparePasts(v); (n.Err() != nil) != c.stops {
			t.Errorf("a member whose log ended at 5 among %v: %v", c.stamps, n.Err())
		}
	}
}

// What a log ends with is known after a restart, too.
func TestPastIsRecovered(t *testing.T) {
	f := &silentFabric{}
	n, now := alone(t, f, 1)
	serve(t, n, now)
	if _, room, err := n.TrySubmit(1, objects.Append{Ino: 7}.Encode(), []byte("x")); room != nil || err != nil {
		t.Fatal("an operation is refused", err)
	}
	for range 5 {
		*now += time.Millisecond
		n.Step()
	}
	cfg := n.cfg
	cfg.Self.Incarnation = 2
	again, err := New(cfg)
	if err != nil || again.past() != n.past() || n.past() == 0 {
		t.Errorf("%d before and %d after, %v", n.past(), again.past(), err)
	}
}
