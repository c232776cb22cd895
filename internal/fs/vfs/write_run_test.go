package vfs

import (
	"context"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/hlc"
)

// HI1: while the first operation of a run may still fail, a concurrent write also carries the start
// marker.
func TestWriteWhileFirstMayFail(t *testing.T) {
	h := &Handle{File: new(File)}
	fails := h.tagForRun(contents.Allocate{}.Encode())
	if written := h.addToRun(contents.Write{}.Encode()); !contents.Begins(fails) || !contents.Begins(written) {
		t.Error("HI1: both operations must carry the start marker")
	}
	if next := h.tagForRun(contents.Allocate{}.Encode()); contents.Begins(next) {
		t.Error("HI1: start marker repeated within a run")
	}
}

// orderedCall is a Call that is ready once it has a timestamp.
type orderedCall struct {
	state.Call
	at hlc.Timestamp
}

func (c *orderedCall) Ready() bool { return c.at != 0 }

func (c *orderedCall) Wait(context.Context) (state.Result, error) {
	return state.Result{Timestamp: c.at}, nil
}

// HI1: another machine's close may be reported while the first write of a run is in flight. The order in which
// the shard has put the two writes then decides whether the run ends.
func TestCloseWhileFirstWriteIsInFlight(t *testing.T) {
	const other = hlc.Timestamp(10)
	for _, own := range []hlc.Timestamp{other - 1, other + 1} {
		h, call := &Handle{File: new(File)}, new(orderedCall)
		h.submitted(h.addToRun(contents.Write{}.Encode()), call)
		runs := &h.File.mutableState().runs
		runs.onOtherWrite(other)
		runs.onOtherClose()
		if !h.continuesRun() {
			t.Error("the run has ended before the order is known")
		}
		if call.at = own; h.continuesRun() != (own > other) {
			t.Errorf("own write at %d, the other at %d: the run continues: %v", own, other, h.continuesRun())
		}
	}
}
