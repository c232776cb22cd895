package group

import (
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
	"dfs/shards/statemachine"
)

// GR7.
func TestSharing(t *testing.T) {
	h, counter := newHarness(First), uint64(0)
	apply := func(sub ids.Subgroup, op []byte, want errs.Kind) hlc.Timestamp {
		t.Helper()
		if h.at, counter = h.at+1, counter+1; op[0] != marker {
			e := Envelope{Origin: 5, Incarnation: 1, Mount: 1, Counter: counter, Seals: h.m.seals, Op: op}
			op = e.Encode()
		}
		tx := h.x.Begin()
		kind, _ := h.m.Dispatch(tx, sub, 1, h.at, op, statemachine.DataRef{})
		if err := tx.Commit(); err != nil || kind != want {
			t.Fatalf("got %v, %v; want %v", kind, err, want)
		}
		return h.at
	}
	copyFrom := func(at, checked hlc.Timestamp, want errs.Kind, size int64) {
		t.Helper()
		apply(1, resize(0), errs.OK)
		from := contents.Source{Shard: 2, At: at, Checked: checked}
		if apply(1, contents.Clone{Src: 8, Dst: 7, Len: 100, From: from}.Encode(), want); h.size() != size {
			t.Fatalf("size %d, want %d", h.size(), size)
		}
	}
	expired := apply(2, contents.Truncate{Ino: 8, Size: 10}.Encode(), errs.OK)
	apply(2, contents.Truncate{Ino: 8, Size: 20}.Encode(), errs.OK)
	copyFrom(0, 0, errs.OK, 20)
	copyFrom(expired, 0, errs.OK, 10)
	copyFrom(h.at+100, 0, errs.Stale, 0)
	h.at += 1000
	apply(0, retain.SetPolicy{Policy: retention.Policy{All: 1}}.Encode(), errs.OK)
	retained := apply(0, retain.Thin{Now: hlc.Latest}.Encode(), errs.OK)
	copyFrom(expired, h.at, errs.Stale, 0)

	sealed := apply(0, step(Seal, 1, 0, 0), errs.OK)
	copyFrom(retained, sealed-1, errs.Stale, 0)
	copyFrom(retained, sealed, errs.OK, 20)
	h.at += hlc.Timestamp(statemachine.ShareWindow)
	copyFrom(retained, sealed, errs.Stale, 0)

	apply(2, step(Seal, 1, 0, 0), errs.OK)
	copyFrom(0, 0, errs.CrossDevice, 0)
	if apply(2, step(Drop, 1, 0, 0), errs.OK); h.m.Clearings() != 1 {
		t.Errorf("%d clearings are counted, want 1", h.m.Clearings())
	}
}
