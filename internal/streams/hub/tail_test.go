package hub

import (
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
)

func position(n int) streams.Position {
	return streams.Position{Version: uint64(n), Time: hlc.Timestamp(n)}
}

var mebibyte = make([]byte, 1<<20-(&streams.Entry{}).Size())

// fill adds the entries in (from, to], of 1 MiB each, to a tail.
func (ts *tails) fill(shard uint16, volatile bool, from, to int) *tail {
	id := streams.ID{Name: "a", Shard: shard}
	if ts.all[id] == nil {
		ts.all[id] = &tail{volatile: volatile}
	}
	for n := from; n < to; n++ {
		ts.add(ts.all[id], buffered{Entry: streams.Entry{Position: position(n + 1), Prev: position(n), Data: mebibyte}})
	}
	return ts.all[id]
}

// HB4: each tail and all of them together are bounded, and a short one does not pay for the long
// ones.
func TestTailLimits(t *testing.T) {
	ts := newTails()
	persistent, volatile := ts.fill(0, false, 0, 100), ts.fill(1, true, 0, 100)
	if persistent.bytes != persistentBytes || volatile.bytes != session.VolatileBytes {
		t.Errorf("the tails have %d and %d bytes", persistent.bytes, volatile.bytes)
	}
	if volatile.entries[0].Prev != position(36) {
		t.Error("the volatile tail does not begin 64 MiB before its end")
	}
	for shard := range uint16(8) {
		ts.fill(2+shard, true, 0, 100)
	}
	sum := 0
	for _, t := range ts.all {
		sum += t.bytes
	}
	if sum != ts.bytes || sum > totalBytes || sum < totalBytes*7/8 || persistent.bytes != persistentBytes {
		t.Errorf("the tails have %d bytes, counted as %d, and the shortest has %d", sum, ts.bytes, persistent.bytes)
	}

	changed := volatile.changed.Next()
	if ts.expire(persistentIdle); len(ts.all) != 9 || tasks.Closed(changed) {
		t.Errorf("%d volatile tails remain", len(ts.all))
	}
	if ts.expire(volatileIdle); len(ts.all) != 0 || ts.bytes != 0 || !tasks.Closed(changed) {
		t.Errorf("%d idle tails remain, with %d bytes", len(ts.all), ts.bytes)
	}
}

// HB4: a tail does not bridge a gap.
func TestTailGap(t *testing.T) {
	ts := newTails()
	ts.fill(0, true, 0, 2)
	ts.fill(0, true, 4, 6)
	tail := ts.fill(0, true, 2, 3) // too late
	for after, want := range []int{1, 1, 0, 0, 1, 1, 0} {
		if got, _ := tail.after(position(after), nil); len(got) != want || want > 0 && got[0].Prev != position(after) {
			t.Errorf("%d entries follow version %d, want %d", len(got), after, want)
		}
	}
}
