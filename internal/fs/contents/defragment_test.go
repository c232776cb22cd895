package contents

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A rewrite is a Defragment with its data.
type rewrite struct {
	op   Defragment
	data []byte
}

func (h *harness) readData(ranges []DataRange) error {
	for _, r := range ranges {
		copy(r.P, h.log[r.LSN][r.Off:])
	}
	return nil
}

// readRun prepares the rewrite of up to limit extents, whatever their size.
func (h *harness) readRun(ino ids.Ino, from int64, limit int) (rewrite, bool) {
	a, _ := Stat(h.r(), ino)
	var run Run
	scanExtents(h.r(), ino, a.Generation, from, MaxSize, func(e Extent) bool {
		if len(run) > 0 && e.FileOff != run[len(run)-1].end() {
			return false
		}
		run = append(run, e)
		return len(run) < limit
	})
	if len(run) < 2 {
		return rewrite{}, false
	}
	data, _ := run.Read(h.readData)
	return rewrite{Defragment{Ino: ino, Off: run[0].FileOff, Extents: len(run), AsOf: h.now}, data}, true
}

// defragment applies all that a Finder finds, and returns the bytes rewritten.
func (h *harness) defragment(ino ids.Ino) (rewritten int64) {
	for f := (Finder{Index: h.x, Sub: shard, Ino: ino, AsOf: h.now}); ; {
		op, run := f.Next()
		if len(run) == 0 {
			return rewritten
		}
		data, _ := run.Read(h.readData)
		h.must(op, data)
		rewritten += run.Len()
	}
}

func (h *harness) extents(ino ids.Ino) (n int) {
	a, _ := Stat(h.r(), ino)
	scanExtents(h.r(), ino, a.Generation, 0, MaxSize, func(Extent) bool { n++; return true })
	return n
}

func line(i, length int) []byte { return fmt.Appendf(nil, "%0*d", length, i)[:length] }

// O7: a Defragment fails after any change to its range, and only then.
func TestDefragmentConflicts(t *testing.T) {
	type step struct {
		op   Op
		data string
	}
	refill := func(first Op) []step {
		steps := []step{{first, ""}}
		for range 100 {
			steps = append(steps, step{Append{Ino: 1}, "same shape"})
		}
		return steps
	}
	for name, c := range map[string]struct {
		between []step
		want    errs.Kind
	}{
		"nothing":            {nil, errs.OK},
		"append":             {[]step{{Append{Ino: 1}, "more"}}, errs.OK},
		"writes beside":      {[]step{{Write{Ino: 1, Off: 99}, "x"}, {Write{Ino: 1, Off: 150}, "x"}}, errs.OK},
		"clone from":         {[]step{{Clone{Src: 1, Dst: 2, Len: 1000}, ""}}, errs.OK},
		"exact overwrite":    {[]step{{Write{Ino: 1, Off: 120}, "same shape"}}, errs.Stale},
		"overwrite":          {[]step{{Write{Ino: 1, Off: 149}, "x"}}, errs.Stale},
		"hole":               {[]step{{PunchHole{1, 120, 10}, ""}}, errs.Stale},
		"truncate and grow":  {[]step{{Truncate{1, 140, 0}, ""}, {Truncate{1, 1000, 0}, ""}}, errs.Stale},
		"clone of old data":  {[]step{{Clone{Src: 1, Dst: 1, DstOff: 100, Len: 50}, ""}}, errs.Stale},
		"drop":               {[]step{{Drop{[]ids.Ino{1}}, ""}}, errs.Stale},
		"drop and write":     {refill(Drop{[]ids.Ino{1}}), errs.Stale},
		"truncate and write": {refill(Truncate{1, 0, 0}), errs.Stale},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHarness(t)
			for i := range 100 {
				h.must(Append{Ino: 1, Quota: 7}, line(i, 10))
			}
			w, _ := h.readRun(1, 100, 5)
			for _, s := range c.between {
				h.must(s.op, []byte(s.data))
			}
			before, at := h.dump(h.r()), h.now
			if kind, _ := h.do(w.op, w.data); kind != c.want {
				t.Errorf("got %v, want %v", kind, c.want)
			}
			if kind, _ := h.do(w.op, w.data); kind != errs.Stale {
				t.Errorf("a repetition got %v", kind)
			}
			h.check()
			if now, then := h.dump(h.r()), h.dump(h.at(at)); now != before || then != before {
				t.Errorf("the files were\n%s\nand are\n%s\nand in history\n%s", before, now, then)
			}
			for _, key := range h.x.Keys(shard, nil, 1000) {
				if since, _ := h.x.Since(shard, key, h.now); since > at && !IsExtentKey(key) {
					t.Errorf("record %x has changed", key)
				}
			}
		})
	}
}

// However often the Finder runs, it rewrites appended data about once, and leaves few extents.
func TestAppendedDataIsRewrittenOnce(t *testing.T) {
	for _, c := range []struct{ length, lines, every, times, extents int }{
		{length: 80, lines: 3000, every: 3000, times: 1, extents: 7},
		{length: 80, lines: 1030, every: 10, times: 1, extents: 120},
		{length: 1000, lines: 600, every: 600, times: 1, extents: 13},
		{length: 2, lines: 5120, every: 1024, times: 2, extents: 5},
	} {
		h, rewritten := newHarness(t), int64(0)
		for i := 1; i <= c.lines; i++ {
			if h.must(Append{Ino: 1}, line(i, c.length)); i%c.every == 0 {
				rewritten += h.defragment(1)
			}
		}
		rewritten += h.defragment(1)
		size := int64(c.length * c.lines)
		if n := h.extents(1); rewritten > int64(c.times)*size*11/10 || n > c.extents || h.defragment(1) > 0 {
			t.Errorf("%+v: rewrote %d of %d bytes, and left %d extents", c, rewritten, size, n)
		}
		h.check()
	}
}

func TestFinderLeavesPagesAndFreshExtents(t *testing.T) {
	h := newHarness(t)
	for i := range 100 {
		h.must(Append{Ino: 1}, line(i, 4096))
	}
	if n := h.defragment(1); n > 0 {
		t.Errorf("rewrote %d bytes of 4 KiB pages", n)
	}
	f := Finder{Index: h.x, Sub: shard, Ino: 2}
	for i := range 300 {
		if h.must(Append{Ino: 2}, line(i, 100)); i == 199 {
			f.AsOf = h.now
		}
	}
	if op, _ := f.Next(); op.Off != 0 || op.Extents != 200 {
		t.Errorf("found %+v, want the 200 settled extents", op)
	}
	if _, run := f.Next(); len(run) > 0 || f.From != 200*100 {
		t.Errorf("found %d more extents, and stopped at %d", len(run), f.From)
	}
}

// O4, O7: reads at any offset are right in a file that is overwritten, punched and defragmented.
func TestReadDefragmented(t *testing.T) {
	const size = 5 * stride
	h, rng := newHarness(t), rand.New(rand.NewPCG(1, 2))
	want := bytes.Repeat([]byte("base"), size/4)
	h.must(Write{Ino: 1}, want)
	compare := func(r index.Reader, want []byte) {
		for range 40 {
			off := rng.IntN(size)
			p := bytes.Repeat([]byte{'?'}, 1+rng.IntN(2*stride))
			if n, _ := Read(r, 1, int64(off), p, h.readData); !bytes.Equal(p[:n], want[off:min(off+len(p), size)]) {
				t.Fatalf("wrong data in %d bytes at %d", len(p), off)
			}
		}
	}
	for range 4 {
		for i := range 300 {
			off := rng.IntN(size - 100)
			if i%100 == 0 {
				h.must(PunchHole{1, int64(off), 100}, nil)
				clear(want[off:][:100])
			} else {
				h.must(Write{Ino: 1, Off: int64(off)}, line(off, 50))
				copy(want[off:], line(off, 50))
			}
		}
		before, extents := h.r(), h.extents(1)
		if h.defragment(1); h.extents(1) > extents/4 {
			t.Errorf("%d of %d extents are left", h.extents(1), extents)
		}
		h.check()
		compare(before, want)
		compare(h.r(), want)
	}
}
