package contents

import (
	"errors"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

func (h *harness) declareLoss(since hlc.Timestamp, upTo ids.Ino) {
	h.now += 10
	tx := h.x.Begin()
	DeclareLoss(tx.Writer(shard, h.now), since, h.now, upTo)
	if err := tx.Commit(); err != nil {
		h.t.Fatal(err)
	}
}

// A lost file can be neither read, copied nor changed, at any time, until it is truncated to zero.
func TestLostFile(t *testing.T) {
	const known, lost, later = 5, 4, 11
	h := newHarness(t)
	h.must(Write{Ino: known}, []byte("kept"))
	before := h.now
	h.declareLoss(0, 10)
	read := func(at hlc.Timestamp, ino ids.Ino) error {
		_, err := Read(HistoricalReader(h.x, shard, at), ino, 0, make([]byte, 8),
			func([]DataRange) error { return nil })
		return err
	}
	if err := errors.Join(read(h.now, known), read(h.now, later)); err != nil {
		t.Errorf("files that are not lost: %v", err)
	}
	h.must(SetTimes{Ino: lost, Mtime: Time{Kind: TimeNow}}, nil) // gives it a record
	for _, ino := range []ids.Ino{lost, known + 1} {
		if a, _ := Stat(h.r(), ino); a.Size == 0 || read(before, ino) != ErrLost || read(h.now, ino) != ErrLost {
			t.Errorf("file %d passes for empty: %+v", ino, a)
		}
		for _, op := range []Op{
			Write{Ino: ino}, WriteMany{Ino: ino, Parts: []Part{{Len: 1}}}, Append{Ino: ino},
			Truncate{Ino: ino, Size: 9},
			PunchHole{Ino: ino, Len: 9}, ZeroRange{Ino: ino, Len: 9}, Allocate{Ino: ino, Len: 9},
			Clone{Src: ino, Dst: later, Len: 9}, Clone{Src: known, Dst: ino, Len: 9},
		} {
			if kind, _ := h.do(op, []byte("x")); kind != errs.IO {
				t.Errorf("%T%+v: %v", op, op, kind)
			}
		}
		stillLost := h.now
		h.must(Truncate{Ino: ino}, nil)
		h.must(Append{Ino: ino}, []byte("new"))
		if got := h.read(h.r(), ino, 0, 9); string(got) != "new" || read(h.now, ino) != nil ||
			read(stillLost, ino) != ErrLost {
			t.Errorf("after it was overwritten, file %d has %q", ino, got)
		}
	}
	h.check()
}

// MarkLost affects only the files that it names, and only if nothing was ever done to them.
func TestMarkLost(t *testing.T) {
	const written, emptied, blank, other = 2, 3, 4, 5
	h := newHarness(t)
	h.must(Write{Ino: written}, []byte("kept"))
	h.must(Truncate{Ino: emptied}, nil)
	h.must(MarkLost{Inos: []ids.Ino{written, emptied, blank}}, nil)
	for _, ino := range []ids.Ino{written, emptied, blank, other} {
		if a, _ := Stat(h.r(), ino); a.Lost != (ino == blank) || a.Lost && a.Size != LostSize {
			t.Errorf("file %d: %+v", ino, a)
		}
	}
	h.check()
	h.must(Truncate{Ino: blank}, nil)
	h.must(MarkLost{Inos: []ids.Ino{blank}}, nil) // as a second survivor does
	h.must(Append{Ino: blank}, []byte("new"))
}

// No number of losses makes a shard forget one.
func TestManyLosses(t *testing.T) {
	h := newHarness(t)
	h.must(Write{Ino: 1}, []byte("kept"))
	var missed []hlc.Timestamp
	for i := range ids.Ino(2 * maxGaps) {
		missed = append(missed, h.now+6)
		h.declareLoss(h.now+5, 2*maxGaps-i)
	}
	for _, at := range missed {
		if a, _ := Stat(HistoricalReader(h.x, shard, at), 1); !a.Lost {
			t.Errorf("the gap at %d was forgotten", at)
		}
	}
	if a, _ := Stat(h.r(), 2*maxGaps); !a.Lost {
		t.Error("the files of the first loss were forgotten")
	}
}
