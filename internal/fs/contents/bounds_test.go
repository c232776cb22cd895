package contents

import (
	"bytes"
	"testing"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Drop of many files deletes a bounded number of extents and leaves the rest to Prune. The files
// and their usage disappear immediately (O3).
func TestDropIsBounded(t *testing.T) {
	h := newHarness(t)
	var inos []ids.Ino
	for ino := ids.Ino(1); ino <= MaxPrune/maxInlineDelete+3; ino++ {
		inos = append(inos, ino)
		for i := range int64(maxInlineDelete) {
			h.must(Write{Ino: ino, Off: 2 * i}, []byte("x"))
		}
	}
	h.must(Drop{inos}, nil)
	h.check()
	left := 0
	from, to := tableRange(tableExtent)
	h.r().Scan(from, to, func(_, _ []byte) bool { left++; return true })
	if left != 3*maxInlineDelete || !HasGarbage(h.r()) || Usage(h.r()) != 0 {
		t.Errorf("%d extents left, garbage %v, usage %d", left, HasGarbage(h.r()), Usage(h.r()))
	}
	if more, err := DecodeMore(h.must(Prune{}, nil)); more || err != nil {
		t.Errorf("more %v, %v", more, err)
	}
	h.check()
}

// A file that is written after its Drop does not expose extents that await Prune (O6).
func TestWriteAfterDropStartsNewGeneration(t *testing.T) {
	h := newHarness(t)
	for i := range int64(maxInlineDelete + 1) {
		h.must(Write{Ino: 5, Off: 2 * i}, []byte("x"))
	}
	h.must(Drop{[]ids.Ino{5}}, nil)
	h.must(Write{Ino: 5, Off: 10}, []byte("late"))
	h.check()
	if got := h.read(h.r(), 5, 0, 100); string(got) != "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00late" {
		t.Errorf("reads %q", got)
	}
	h.must(Prune{}, nil)
	h.check()
	if got := h.read(h.r(), 5, 10, 100); string(got) != "late" {
		t.Errorf("reads %q after the prune", got)
	}
}

// O4: every change to a file adds a version of its attribute key. Version listings rely on this.
func TestHistoryOfAttributes(t *testing.T) {
	h := newHarness(t)
	h.must(Write{Ino: 5, Off: 0}, []byte("one"))
	h.must(Append{Ino: 5}, []byte("two"))
	h.must(Truncate{5, 0, 0}, nil)
	h.must(Drop{[]ids.Ino{5}}, nil)
	var sizes []int64
	h.x.History(shard, AttrKey(5), func(since hlc.Timestamp, v []byte, deleted bool) bool {
		if deleted {
			sizes = append(sizes, -1)
			return true
		}
		a, err := DecodeAttr(v)
		if err != nil || a.Ctime != int64(since) || a.Mtime != int64(since) {
			t.Errorf("since %d: %+v, %v", int64(since), a, err)
		}
		sizes = append(sizes, a.Size)
		if a.Size == 6 && string(h.read(h.at(since), 5, 0, 100)) != "onetwo" {
			t.Errorf("O4: reads %q", h.read(h.at(since), 5, 0, 100))
		}
		return true
	})
	want := []int64{-1, 0, 6, 3}
	if len(sizes) != len(want) || sizes[0] != -1 || sizes[1] != 0 || sizes[2] != 6 || sizes[3] != 3 {
		t.Errorf("sizes %v, want %v", sizes, want)
	}
}

// Truncate, PunchHole and Clone delete a bounded number of extents and report their progress, so
// that repeating them finishes the job.
func TestUnmapIsBounded(t *testing.T) {
	const extents = 2*MaxUnmap + 5
	size := int64(2 * extents)
	for name, c := range map[string]struct {
		step func(h *harness, done int64) int64 // returns the total bytes processed
		want string                             // expected prefix of the file
	}{
		"truncate": {func(h *harness, _ int64) int64 {
			at, err := DecodeOffset(h.must(Truncate{5, 3, 0}, nil))
			if a, _ := Stat(h.r(), 5); err != nil || a.Size != at {
				t.Fatalf("size is %d, but Truncate returned %d, %v", a.Size, at, err)
			}
			return size - at
		}, "x\x00x"},
		"punch": {func(h *harness, done int64) int64 {
			n, err := DecodeLength(h.must(PunchHole{5, done + 3, size - done}, nil))
			if err != nil {
				t.Fatal(err)
			}
			return done + n
		}, "x\x00x\x00\x00"},
		"clone": {func(h *harness, done int64) int64 {
			op := Clone{Src: 6, SrcOff: done, Dst: 5, DstOff: done + 3, Len: size - 3 - done}
			n, err := DecodeLength(h.must(op, nil))
			if err != nil {
				t.Fatal(err)
			}
			return done + n
		}, "x\x00xyy"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHarness(t)
			for i := range int64(extents) {
				h.must(Write{Ino: 5, Off: 2 * i}, []byte("x"))
			}
			h.must(Write{Ino: 6}, bytes.Repeat([]byte("y"), int(size)))
			steps := 0
			for done, left := int64(0), uint64(extents); done < size-3; steps++ {
				done = c.step(h, done)
				h.check()
				a, _ := Stat(h.r(), 5)
				if a.Extents+MaxUnmap < left {
					t.Fatalf("one operation deleted %d extents", left-a.Extents)
				}
				left = a.Extents
			}
			if got := h.read(h.r(), 5, 0, int64(len(c.want))); string(got) != c.want || steps != 3 {
				t.Errorf("reads %q after %d steps, want %q after 3", got, steps, c.want)
			}
		})
	}
}

// Truncate and Prune delete no more extents than their Limit.
func TestLimitOfStep(t *testing.T) {
	h := newHarness(t)
	const extents, limit = 100, 7
	for i := range int64(extents) {
		h.must(Write{Ino: 5, Off: 2 * i}, []byte("x"))
	}
	for i, ops := range [][]Op{
		{Truncate{Ino: 5, Size: 1, Limit: limit}},
		{Drop{[]ids.Ino{5}}, Prune{Limit: limit}},
	} {
		for _, op := range ops {
			h.must(op, nil)
		}
		h.check()
		left := 0
		from, to := tableRange(tableExtent)
		h.r().Scan(from, to, func(_, _ []byte) bool { left++; return true })
		if want := extents - (i+1)*limit; left != want {
			t.Errorf("after %+v: %d extents are left, want %d", ops, left, want)
		}
	}
}
