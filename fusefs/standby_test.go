package fusefs

import (
	"testing"

	"golang.org/x/sys/unix"
)

// Only a later incarnation of the same node, with the same options, continues the mount of a dead one.
func TestOriginSucceeds(t *testing.T) {
	dead := origin{Identity: "a", Incarnation: 5}
	for next, want := range map[origin]bool{
		{Identity: "a", Incarnation: 6}:                        true,
		{Identity: "a", Incarnation: 5}:                        false,
		{Identity: "b", Incarnation: 6}:                        false,
		{Identity: "a", Incarnation: 6, Root: 7}:               false,
		{Identity: "a", Incarnation: 6, Flags: unix.MS_NOSUID}: false,
	} {
		if got := next.succeeds(dead); got != want {
			t.Errorf("%+v succeeds %+v: %v", next, dead, got)
		}
	}
}

// U35: a file gets its usual ID back only after the FORGET of the inode from the earlier epoch.
func TestFileIDAwaitsForget(t *testing.T) {
	const unused, cached, closing = 10, 11, 12
	inKernel := map[uint64]bool{cached: true}
	table := newNodeTable(1)
	table.epoch = 3
	table.kernelHas = func(id uint64) bool { return inKernel[id] }
	table.noteOrphan(closing)
	want := func(when string, id nodeID, usual bool) {
		t.Helper()
		if got := table.fileID(id.liveIno()); (got == id) != usual {
			t.Errorf("%s: inode %d gets the ID %#x", when, id, got)
		}
	}
	want("at first", unused, true)
	want("at first", cached, false)
	clear(inKernel)
	for _, id := range []nodeID{cached, closing} {
		want("after the eviction", id, false)
		table.forget(uint64(id), 1)
		want("after the FORGET", id, true)
	}
	if table.refFile(table.epochID(cached)) == nil || table.refFile(cached) != nil {
		t.Error("a file must have exactly one ID at a time")
	}
}
