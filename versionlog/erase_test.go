package versionlog

import (
	"bytes"
	"errors"
	"testing"

	"dfs/nvm/nvmtest"
	"dfs/versionlog/record"
)

// L10: with exact ranges, compaction erases all that is dead, also in a segment that is compacted.
func TestCompactErasesRanges(t *testing.T) {
	const size = 3*record.BlockSize + 100
	l, r := open(t, nvmtest.NewCrashableDir()), noise(1, size)
	lsn := l.mustAppend(t, r)[0]
	if err := l.Seal(0); err != nil {
		t.Fatal(err)
	}
	l.mustSync(t)
	for _, step := range []struct{ live, dead []Range }{
		{[]Range{{From: 0, To: 50}, {From: 70, To: size}}, []Range{{From: 50, To: 70}}},
		{[]Range{{From: 0, To: 40}, {From: 90, To: size - 100}}, []Range{{From: 40, To: 90}, {From: size - 100, To: size}}},
		{
			[]Range{{From: 20, To: 40}, {From: 9000, To: 9001}},
			[]Range{{From: 0, To: 20}, {From: 40, To: 9000}, {From: 9001, To: size}},
		},
	} {
		opts := allBut()
		opts.Force, opts.LiveRanges = true, func(LSN) ([]Range, bool) { return step.live, true }
		before, _ := l.HasDeadData(0, opts)
		compactAll(t, l, opts)
		if after, err := l.HasDeadData(0, opts); !before || after {
			t.Errorf("%v: dead data before: %t, after: %t, %v", step.live, before, after, err)
		}
		for _, live := range step.live {
			p := make([]byte, live.To-live.From)
			if err := l.ReadData(lsn, live.From, p); err != nil || !bytes.Equal(p, r.Data()[live.From:live.To]) {
				t.Errorf("live range %v: %v", live, err)
			}
		}
		for _, dead := range step.dead {
			for _, at := range []int{dead.From, dead.To - 8} {
				p := make([]byte, 8)
				if err := l.ReadData(lsn, at, p); !errors.Is(err, ErrErased) || bytes.Equal(p, r.Data()[at:at+8]) {
					t.Errorf("dead range %v: read %x at %d: %v", dead, p, at, err)
				}
			}
		}
	}
}

// R6: what another log has erased is not served, whether it arrives by an append or by a repair.
func TestErasedRecordFromAnotherLog(t *testing.T) {
	erased := func(i int) record.Record {
		r := noise(i, 100)
		tombstone := r.Tombstone()
		tombstone.EraseRange(r.Data()[30:60])
		return r
	}
	dir := nvmtest.NewCrashableDir()
	l := open(t, dir)
	check := func(how string, lsn LSN) {
		if err := l.ReadData(lsn, 0, make([]byte, 100)); !errors.Is(err, ErrErased) {
			t.Errorf("after %s: %v", how, err)
		}
	}
	l.ExpectErased()
	check("an append", l.mustAppend(t, erased(1))[0])
	lsn := l.mustAppend(t, noise(2, 100))[0]
	if err := l.Repair(lsn, erased(2)); err != nil {
		t.Fatal(err)
	}
	check("a repair", lsn)
	l.mustSync(t)
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	l = open(t, dir)
	check("a restart", lsn)
}
