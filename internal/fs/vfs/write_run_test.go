package vfs

import (
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
)

// HI1: while the first operation of a run may still fail, a concurrent write also carries the start
// marker.
func TestWriteWhileFirstMayFail(t *testing.T) {
	h := &Handle{File: new(File)}
	fails := h.tagForRun(contents.Allocate{}.Encode())
	if run := h.addToRun(); !contents.Begins(fails) || run == 0 {
		t.Error("HI1: both operations must carry the start marker")
	}
	if next := h.tagForRun(contents.Allocate{}.Encode()); contents.Begins(next) {
		t.Error("HI1: start marker repeated within a run")
	}
}

func continuesRun(h *Handle) bool { return !contents.Begins(h.tagForRun(contents.Allocate{}.Encode())) }

// HI1: another machine's close may be reported while the first write of a run is in flight. The order in which
// the shard has put the two writes then decides whether the run ends.
func TestCloseWhileFirstWriteIsInFlight(t *testing.T) {
	const other = hlc.Timestamp(10)
	for _, own := range []hlc.Timestamp{other - 1, other + 1} {
		h := &Handle{File: new(File)}
		run := h.addToRun()
		runs := &h.File.mutableState().runs
		runs.onOtherWrite(other)
		runs.onOtherClose()
		if !continuesRun(h) {
			t.Error("the run has ended before the order is known")
		}
		if h.onRunBegun(run, own); continuesRun(h) != (own > other) {
			t.Errorf("own write at %d, the other at %d: wrong end of the run", own, other)
		}
	}
}
