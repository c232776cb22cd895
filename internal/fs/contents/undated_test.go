package contents

import (
	"reflect"
	"testing"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

func newUndatedHarness(t *testing.T) *harness {
	h := newHarness(t)
	h.format = dataformat.Striping
	return h
}

// freedBy is FreedBy for file 2, if all ranges have had bytes.
func (h *harness) freedBy(at hlc.Timestamp) (hlc.Timestamp, bool) {
	return FreedBy(h.format, h.x, shard, 2, at, func(FileRange) bool { return true })
}

// An undated punch waits for the term of its chunk, and takes no step to retire extents.
func TestUndatedPunch(t *testing.T) {
	h := newUndatedHarness(t)
	const size = 2*StepLimit + 1
	chunk := h.open(2, size, 0)
	for off := range int64(size) {
		h.must(Append{Ino: 2, Attached: h.store(2, chunk, off, "x")}, nil)
	}
	h.must(Drop{Inos: []ids.Ino{2}}, nil)
	dropped := h.now
	if _, ok := h.freedBy(dropped); ok {
		t.Error("the chunk counts as freed before Prune")
	}
	if kind, _ := h.do(PunchChunks{Ranges: []FileRange{{2, ChunkRange{chunk, 0, 1}}}}, nil); kind != errs.Future {
		t.Errorf("an early punch returns %v", kind)
	}
	h.now += hlc.Timestamp(ChunkTerm)
	h.must(Prune{Limit: 100}, nil)
	h.must(Prune{}, nil)
	ranges := h.unattached()
	if want := []FileRange{{2, ChunkRange{chunk, 0, size}}}; !reflect.DeepEqual(ranges, want) {
		t.Fatalf("the unattached ranges are %v", ranges)
	}
	for _, want := range []int64{0, 0, 1} {
		if finished, _ := DecodeLength(h.must(PunchChunks{Ranges: ranges}, nil)); finished != want {
			t.Errorf("%d ranges are finished with %d bytes left", finished, Usage(h.r()))
		}
	}
	if _, ok := h.freedBy(dropped); ok {
		t.Error("the chunk counts as freed before ForgetRanges")
	}
	h.must(ForgetRanges{ranges}, nil)
	if at, ok := h.freedBy(dropped); !ok || at != h.now {
		t.Errorf("the chunk was freed at %d, %v; want %d", at, ok, h.now)
	}
}

// FreedBy follows a range into the longer range that replaces it.
func TestFreedBy(t *testing.T) {
	h := newUndatedHarness(t)
	h.must(Append{Ino: 2, Attached: h.store(2, h.open(2, 4, 0), 0, "abcd")}, nil)
	if at, ok := h.freedBy(h.now); !ok || at != h.now {
		t.Errorf("nothing was replaced, but the result is %d, %v", at, ok)
	}
	h.must(Write{Ino: 2}, []byte("AB"))
	replaced := h.now
	h.must(Write{Ino: 2, Off: 2}, []byte("CD"))
	if _, ok := h.freedBy(replaced); ok {
		t.Error("the replaced bytes count as freed")
	}
	h.collect()
	if at, ok := h.freedBy(replaced); !ok || at != h.now {
		t.Errorf("the bytes were freed at %d, %v; want %d", at, ok, h.now)
	}
}

// FreedBy waits for bytes that were stored and never attached, even if a write attaches the bytes after them.
func TestFreedByCoversAbandonedBytes(t *testing.T) {
	h := newUndatedHarness(t)
	chunk := h.open(2, 4, 0)
	h.store(2, chunk, 0, "ab")
	abandoned := h.now
	h.must(Append{Ino: 2, Attached: h.store(2, chunk, 2, "cd")}, nil)
	if _, ok := h.freedBy(abandoned); ok {
		t.Error("the abandoned bytes count as freed")
	}
	h.collect()
	if at, ok := h.freedBy(abandoned); !ok || at != h.now {
		t.Errorf("the bytes were freed at %d, %v; want %d", at, ok, h.now)
	}
}

// FreedBy does not wait for bytes that a later write attaches, even if another write then replaces them.
func TestFreedByIgnoresLaterWrites(t *testing.T) {
	h := newUndatedHarness(t)
	chunk := h.open(2, 4, 0)
	opened := h.now
	h.must(Append{Ino: 2, Attached: h.store(2, chunk, 0, "ab")}, nil)
	h.must(Write{Ino: 2}, []byte("AB"))
	h.now += hlc.Timestamp(ChunkTerm)
	tail := []FileRange{{2, ChunkRange{chunk, 2, 2}}}
	h.must(PunchChunks{Ranges: tail}, nil)
	h.must(ForgetRanges{tail}, nil)
	want := h.now
	if at, ok := h.freedBy(opened); !ok || at != want {
		t.Errorf("before the replaced bytes are freed, the result is %d, %v; want %d", at, ok, want)
	}
	h.collect()
	if at, ok := h.freedBy(opened); !ok || at != want {
		t.Errorf("after the replaced bytes are freed, the result is %d, %v; want %d", at, ok, want)
	}
}

// FreedBy does not wait for the part of a chunk that its writer has not used.
func TestFreedByIgnoresEmptyRanges(t *testing.T) {
	h := newUndatedHarness(t)
	h.must(Append{Ino: 2, Attached: h.store(2, h.open(2, 4, 0), 0, "ab")}, nil)
	if at, ok := FreedBy(h.format, h.x, shard, 2, h.now, func(FileRange) bool { return false }); !ok || at != h.now {
		t.Errorf("nothing was replaced, but the result is %d, %v", at, ok)
	}
}

// A node of an earlier release keeps a garbage generation up to its Prune, even if the file is not striped.
func TestFreedByCoversGarbageForEarlierNodes(t *testing.T) {
	h := newUndatedHarness(t)
	for off := range int64(maxInlineDelete + 1) {
		h.must(Write{Ino: 2, Off: off}, []byte("x"))
	}
	h.must(Truncate{Ino: 2}, nil)
	emptied := h.now
	h.must(Prune{}, nil)
	for format, want := range map[dataformat.Format]hlc.Timestamp{dataformat.Striping: h.now, dataformat.EndTimes: emptied} {
		h.format = format
		if at, ok := h.freedBy(emptied); !ok || at != want {
			t.Errorf("in format %d, the result is %d, %v; want %d", format, at, ok, want)
		}
	}
}

// The chunks of a garbage generation are undated if their Prune was, even if a later format has come since.
func TestHadUndatedChunks(t *testing.T) {
	for format, want := range map[dataformat.Format]bool{dataformat.Striping: true, dataformat.EndTimes: false} {
		h := newHarness(t)
		h.format = format
		const size = maxInlineDelete + 1
		chunk := h.open(2, size, 0)
		for off := range int64(size) {
			h.must(Append{Ino: 2, Attached: h.store(2, chunk, off, "x")}, nil)
		}
		written := h.now
		h.now += pruneLag
		h.must(Truncate{Ino: 2}, nil)
		emptied := h.now
		h.must(Prune{}, nil)
		h.format = dataformat.EndTimes
		h.collect()
		if got := HadUndatedChunks(h.x, shard, 2, emptied); got != want {
			t.Errorf("in format %d, the result is %v", format, got)
		}
		if HadUndatedChunks(h.x, shard, 2, written) || HadUndatedChunks(h.x, shard, 2, h.now) {
			t.Errorf("in format %d, a file without garbage has undated chunks", format)
		}
	}
}

// A snapshot between the Prune and the punch of undated chunks keeps their bytes, but not the extents of the file.
func TestUndatedChunksAfterThinning(t *testing.T) {
	h := newUndatedHarness(t)
	const size = maxInlineDelete + 1
	chunk := h.open(2, size, 0)
	for off := range int64(size) {
		h.must(Append{Ino: 2, Attached: h.store(2, chunk, off, "x")}, nil)
	}
	h.must(Truncate{Ino: 2}, nil)
	departed := h.now
	h.must(Prune{}, nil)
	snapshot := h.now
	h.collect()
	punched := h.now
	h.sweep([]hlc.Timestamp{snapshot})
	if !HadUndatedChunks(h.x, shard, 2, departed) {
		t.Error("the chunk in the snapshot is overlooked")
	}
	if at, ok := h.freedBy(departed); !ok || at != punched {
		t.Errorf("the chunk was freed at %d, %v; want %d", at, ok, punched)
	}
}

// An overwrite long after a file's departure is no garbage of that time, even if thinning has hidden its cause.
func TestLaterOverwriteAfterThinning(t *testing.T) {
	h := newUndatedHarness(t)
	h.must(Append{Ino: 2, Attached: h.store(2, h.open(2, 4, 0), 0, "abcd")}, nil)
	departed := h.now
	h.now += pruneLag
	h.must(Write{Ino: 2}, []byte("AB"))
	h.must(Write{Ino: 2}, []byte("ab"))
	snapshot := h.now
	h.collect()
	h.sweep([]hlc.Timestamp{snapshot})
	if at, ok := h.freedBy(departed); !ok || at != departed || HadUndatedChunks(h.x, shard, 2, departed) {
		t.Errorf("the purge must reach %d, %v; want %d", at, ok, departed)
	}
}
