package locks

import (
	"bytes"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// harness applies operations to an index in memory. It is their Tx.
type harness struct {
	Tx     // nil: the tests need only the methods below
	t      *testing.T
	x      *index.Index
	now    hlc.Timestamp
	writes []func(index.Writer)
}

func newHarness(t *testing.T) *harness {
	return &harness{t: t, now: 1, x: index.New(index.NewMem(), index.Config{})}
}

func (h *harness) Before() index.Reader { return h.x.At(ids.Namespace, hlc.Latest) }

func (h *harness) Put(key, value []byte) {
	h.writes = append(h.writes, func(w index.Writer) { w.PutUnversioned(key, value) })
}

func (h *harness) Delete(key []byte) {
	h.writes = append(h.writes, func(w index.Writer) { w.DeleteUnversioned(key) })
}

func (h *harness) do(op Op) (errs.Kind, []byte) {
	decoded, err := Decode(op.Encode())
	if err != nil {
		h.t.Fatal(err)
	}
	h.now += 10
	h.writes = nil
	kind, result := Apply(h, decoded)
	if kind == errs.OK {
		h.commit()
	}
	return kind, result
}

func (h *harness) commit() {
	tx := h.x.Begin()
	for _, write := range h.writes {
		write(tx.Writer(ids.Namespace, h.now))
	}
	if err := tx.Commit(); err != nil {
		h.t.Fatal(err)
	}
}

func (h *harness) must(op Op) {
	h.t.Helper()
	if kind, _ := h.do(op); kind != errs.OK {
		h.t.Fatalf("%+v: %v", op, kind)
	}
}

func (h *harness) lock(op SetLock) (Result, errs.Kind) {
	h.t.Helper()
	kind, body := h.do(op)
	Check(h.Before(), h.t.Fatalf)
	if kind != errs.OK {
		return Result{}, kind
	}
	res, err := DecodeResult(body)
	if err != nil {
		h.t.Fatal(err)
	}
	return res, kind
}

// The number of locks of a file is bounded.
func TestTooManyLocks(t *testing.T) {
	h := newHarness(t)
	o := Owner{Node: 1, Incarnation: 1, ID: 1}
	f := fileLocks{}
	for i := range uint64(MaxLocks) {
		f.insert(Lock{Owner: o, Start: 2 * i, End: 2 * i})
	}
	h.Put(lockKey(9), f.encode())
	h.commit()
	if _, kind := h.lock(SetLock{Ino: 9, Lock: Lock{Owner: o, Start: 1 << 20, End: 1 << 20}}); kind != errs.NoLocks {
		t.Fatal(kind)
	}
	h.must(Unlock{Ino: 9, Owner: o, End: 1})
	if res, kind := h.lock(SetLock{Ino: 9, Lock: Lock{Owner: o, Start: 1 << 20, End: 1 << 20}}); !res.Granted {
		t.Fatal(kind)
	}
}

// T6: splitting locks never produces a record that is too large to decode.
func TestLockSplittingIsBounded(t *testing.T) {
	h := newHarness(t)
	o, other := Owner{Node: 1, Incarnation: 1, ID: 1}, Owner{Node: 2, Incarnation: 1, ID: 1}
	f := fileLocks{}
	for i := range uint64(maxHeld - 3) {
		f.held = append(f.held, Lock{Owner: o, Start: 2 * i, End: 2 * i, Exclusive: true})
	}
	f.held = append(f.held, Lock{Owner: o, Start: 1 << 20, End: 1 << 21, Exclusive: true})
	h.Put(lockKey(9), f.encode())
	h.commit()
	unlock := func(at uint64) errs.Kind {
		kind, _ := h.do(Unlock{Ino: 9, Owner: o, Start: at, End: at})
		return kind
	}
	for i, want := range []errs.Kind{errs.OK, errs.OK, errs.NoLocks, errs.NoLocks} {
		if kind := unlock(1<<20 + 2*uint64(i) + 1); kind != want {
			t.Fatalf("unlock %d: %v, want %v", i, kind, want)
		}
	}
	if kind := unlock(0); kind != errs.OK { // splits no lock
		t.Fatal(kind)
	}
	if _, kind := h.lock(SetLock{Ino: 9, Lock: Lock{Owner: other, End: MaxEnd}, Wait: true}); kind != errs.NoLocks {
		t.Fatal(kind)
	}
	h.must(Unlock{Ino: 9, Owner: o, End: MaxEnd})
	if res, kind := h.lock(SetLock{Ino: 9, Lock: Lock{Owner: other, End: MaxEnd}}); !res.Granted {
		t.Fatal(kind)
	}
	Check(h.Before(), h.t.Fatalf)
}

// T6: lock records survive a round trip, and arbitrary input does not crash the decoder.
func FuzzLocks(f *testing.F) {
	l := Lock{Owner: Owner{1, 2, 3}, Start: 4, End: 50, PID: 6, Exclusive: true}
	some := fileLocks{held: []Lock{l, {Owner: l.Owner, Flock: true, End: MaxEnd}}, waiting: []waiter{{l, 9, true}}}
	f.Add(some.encode())
	f.Add([]byte{0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		DecodeResult(b)
		locks, err := decodeLocks(b)
		if err != nil {
			return
		}
		if again, err := decodeLocks(locks.encode()); err != nil || !bytes.Equal(again.encode(), locks.encode()) {
			t.Fatalf("%x: %v", b, err)
		}
	})
}
