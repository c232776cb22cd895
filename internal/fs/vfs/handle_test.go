package vfs

import (
	"testing"

	"dfs/internal/fs/contents"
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
