package objects

import (
	"errors"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
)

func (h *harness) declareLoss(since hlc.Timestamp, after, upTo ids.Ino) {
	h.now += 10
	tx := h.x.Begin()
	DeclareLoss(tx.Backdated(shard, h.now, since), h.now, after, upTo)
	if err := tx.Commit(); err != nil {
		h.t.Fatal(err)
	}
}

// A lost file can be neither read, copied nor changed, at any time, until it is truncated to zero.
func TestLostFile(t *testing.T) {
	const known, empty, lost, later = 5, 4, 7, 11
	h := newHarness(t)
	h.must(Write{Ino: known}, []byte("kept"))
	before := h.now
	h.declareLoss(1, LastKnown(h.r()), 10)
	read := func(at hlc.Timestamp, ino ids.Ino) error {
		_, err := Read(h.at(at), ino, 0, make([]byte, 8), func([]DataRange) error { return nil })
		return err
	}
	if err := errors.Join(read(h.now, known), read(h.now, empty), read(h.now, later)); err != nil {
		t.Errorf("files that are not lost: %v", err)
	}
	h.must(SetTimes{Ino: lost, Mtime: Time{Kind: TimeNow}}, nil) // gives it a record
	for _, ino := range []ids.Ino{lost, lost + 1} {
		if a, _ := Stat(h.r(), ino); a.Size == 0 || read(before, ino) != ErrLost || read(h.now, ino) != ErrLost {
			t.Errorf("file %d passes for empty: %+v", ino, a)
		}
		for _, op := range []Op{
			Write{Ino: ino}, WriteMany{Ino: ino, Parts: []Part{{Len: 1}}}, Append{Ino: ino}, Truncate{Ino: ino, Size: 9},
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
		if got := h.read(h.r(), ino, 0, 9); string(got) != "new" || read(h.now, ino) != nil || read(stillLost, ino) != ErrLost {
			t.Errorf("after it was overwritten, file %d has %q", ino, got)
		}
	}
	h.check()
}

// No number of losses makes a shard forget one.
func TestManyLosses(t *testing.T) {
	h := newHarness(t)
	for i := range ids.Ino(2 * maxLosses) {
		h.declareLoss(1, 10*i, 10*i+1)
	}
	h.declareLoss(1, 2, 3)
	for i := range ids.Ino(2 * maxLosses) {
		if a, _ := Stat(h.r(), 10*i+1); !a.Lost {
			t.Errorf("loss %d was forgotten", i)
		}
	}
}
