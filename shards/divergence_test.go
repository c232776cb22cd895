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
	"dfs/shards/internal/wire"
	"dfs/sst"
	"dfs/views"
)

// G13: a source detects that a fetcher's last operation differs from its own, and the fetcher
// stops.
func TestFetchDetectsDivergence(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 1)
	stepUntilServing(t, n, now)
	_, retry, err := n.TrySubmit(1, objects.Append{Ino: 7}.Encode(), []byte("precious"))
	if retry != nil || err != nil {
		t.Fatal("submit failed:", err)
	}
	for range 5 {
		n.Step()
	}
	o := n.orders[0]
	if kind := requestLog(t, n, f, o.last, o.lastTime).Status; kind != wire.FetchDone {
		t.Errorf("same history: status = %d, want FetchDone", kind)
	}
	if kind := requestLog(t, n, f, o.last, o.lastTime+1).Status; kind != wire.FetchDiverged {
		t.Errorf("different history: status = %d, want FetchDiverged", kind)
	}
	requester, _, _ := newFetchingNode(t)
	respondEmpty(t, requester, 2, wire.FetchDiverged)
	if past := (*DivergenceError)(nil); !errors.As(requester.Err(), &past) ||
		errs.KindOf(requester.Err()) != errs.Corrupt {
		t.Errorf("err = %v, want a divergence error", requester.Err())
	}
}

// G13: a member stops unless a majority's logs ended with the same operation as its own.
func TestViewDetectsDivergence(t *testing.T) {
	for _, c := range []struct {
		stamps []hlc.Timestamp // the peers' last timestamps
		stops  bool
	}{
		{nil, false}, {[]hlc.Timestamp{5}, false}, {[]hlc.Timestamp{6}, true}, {[]hlc.Timestamp{5, 6}, false},
		{[]hlc.Timestamp{6, 6}, true},
		{[]hlc.Timestamp{5, 6, 6}, true}, {[]hlc.Timestamp{5, 5, 6, 6}, false},
	} {
		n, _ := newManualNode(t, &silentFabric{}, 1)
		n.orders[0].lastTime = 5
		layout := sst.Layout{Members: len(c.stamps) + 1, Groups: 1}
		words := fabric.Words(fabric.Alloc(layout.Words() * 8))
		v := &activeView{table: sst.New(layout, 0, words), snap: sst.NewSnapshot(layout)}
		v.table.Set(layout.TailFingerprint(), n.orders.tailFingerprint())
		v.Members = []views.Member{{Node: 1}}
		for i, stamp := range c.stamps {
			v.Members = append(v.Members, views.Member{Node: ids.NodeID(i + 2)})
			words[(i+1)*layout.RowWords()+int(layout.TailFingerprint())] = uint64(stamp)
		}
		if err := v.table.Snapshot(v.snap); err != nil {
			t.Fatal(err)
		}
		if err := v.checkDivergence(n.logger); (err != nil) != c.stops {
			t.Errorf("last timestamp 5, peers %v: err = %v", c.stamps, err)
		}
	}
}

// The tail fingerprint survives a restart.
func TestTailFingerprintIsRecovered(t *testing.T) {
	f := &silentFabric{}
	n, now := newManualNode(t, f, 1)
	stepUntilServing(t, n, now)
	if _, retry, err := n.TrySubmit(1, objects.Append{Ino: 7}.Encode(), []byte("x")); retry != nil || err != nil {
		t.Fatal("submit failed:", err)
	}
	for range 5 {
		*now += time.Millisecond
		n.Step()
	}
	cfg := n.cfg
	cfg.Self.Incarnation = 2
	again, err := New(cfg)
	if err != nil || again.orders.tailFingerprint() != n.orders.tailFingerprint() || n.orders.tailFingerprint() == 0 {
		t.Errorf("%d before and %d after, %v", n.orders.tailFingerprint(), again.orders.tailFingerprint(), err)
	}
}
