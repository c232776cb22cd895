package namespace

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

// lockModel is a reference model that tracks each owner's lock mode for each byte of a small file.
type lockModel struct {
	held    map[LockOwner]*[2][modelBytes]byte // [fcntl, flock][offset]: 0 none, 1 shared, 2 exclusive
	waiting []modelWaiter
}

type modelWaiter struct {
	SetLock
}

// modelBytes is the file's length. The last byte also represents all higher offsets.
const modelBytes = 12

func (m *lockModel) modes(o LockOwner, flock bool) *[modelBytes]byte {
	if m.held[o] == nil {
		m.held[o] = &[2][modelBytes]byte{}
	}
	return &m.held[o][b2i(flock)]
}

func modelRange(start, end uint64) (from, to uint64) {
	return min(start, modelBytes-1), min(end, modelBytes-1) + 1
}

// free reports whether no other owner holds a lock that conflicts with l.
func (m *lockModel) free(l Lock) bool {
	from, to := modelRange(l.Start, l.End)
	for o := range m.held {
		if o == l.Owner {
			continue
		}
		for _, mode := range m.modes(o, l.Flock)[from:to] {
			if mode == 2 || mode == 1 && l.Exclusive {
				return false
			}
		}
	}
	return true
}

func (m *lockModel) fill(o LockOwner, flock bool, start, end uint64, mode byte) {
	from, to := modelRange(start, end)
	for i := from; i < to; i++ {
		m.modes(o, flock)[i] = mode
	}
}

// grant grants queued requests until all remaining ones conflict.
func (m *lockModel) grant() {
	for again := true; again; {
		again = false
		for i, w := range m.waiting {
			if m.free(w.Lock) {
				m.waiting = slices.Delete(m.waiting, i, i+1)
				m.fill(w.Lock.Owner, w.Lock.Flock, w.Lock.Start, w.Lock.End, byte(1+b2i(w.Lock.Exclusive)))
				again = true
				break
			}
		}
	}
}

func (m *lockModel) waiterIndex(o LockOwner, ticket uint64) int {
	return slices.IndexFunc(m.waiting, func(w modelWaiter) bool { return w.Lock.Owner == o && w.Ticket == ticket })
}

// apply executes op and reports whether the lock was granted or queued.
func (m *lockModel) apply(op Op) (granted, waiting bool) {
	defer m.grant()
	switch op := op.(type) {
	case SetLock:
		return m.set(op)
	case Unlock:
		m.fill(op.Owner, op.Flock, op.Start, op.End, 0)
	case TestLock:
		return m.free(op.Lock), false
	case CancelLock:
		i := m.waiterIndex(op.Owner, op.Ticket)
		if i >= 0 {
			m.waiting = slices.Delete(m.waiting, i, i+1)
		}
		return i < 0, false
	case ReleaseNode:
		gone := func(o LockOwner) bool { return o.Node == op.Node && o.Incarnation <= op.Incarnation }
		m.waiting = slices.DeleteFunc(m.waiting, func(w modelWaiter) bool { return gone(w.Lock.Owner) })
		for o := range m.held {
			if gone(o) {
				delete(m.held, o)
			}
		}
	}
	return false, false
}

func (m *lockModel) set(op SetLock) (granted, waiting bool) {
	l := op.Lock
	mode := byte(1 + b2i(l.Exclusive))
	if op.Wait && m.waiterIndex(l.Owner, op.Ticket) >= 0 {
		return false, true
	}
	if had := m.modes(l.Owner, true)[0]; l.Flock && had != 0 && had != mode {
		m.fill(l.Owner, true, 0, MaxLockEnd, 0)
		m.grant()
	}
	if m.free(l) {
		m.fill(l.Owner, l.Flock, l.Start, l.End, mode)
		return true, false
	}
	if op.Wait {
		m.waiting = append(m.waiting, modelWaiter{SetLock: op})
	}
	return false, op.Wait
}

// compare returns an error if f's held locks or waiters differ from the model's.
func (m *lockModel) compare(f fileLocks) error {
	got := lockModel{held: map[LockOwner]*[2][modelBytes]byte{}}
	for _, h := range f.held {
		got.fill(h.Owner, h.Flock, h.Start, h.End, byte(1+b2i(h.Exclusive)))
	}
	for _, all := range []map[LockOwner]*[2][modelBytes]byte{m.held, got.held} {
		for o := range all {
			for _, flock := range []bool{false, true} {
				if *got.modes(o, flock) != *m.modes(o, flock) {
					return fmt.Errorf("owner %v has %v, want %v", o, got.held[o], m.held[o])
				}
			}
		}
	}
	if len(f.waiting) != len(m.waiting) {
		return fmt.Errorf("%d waiters, want %d", len(f.waiting), len(m.waiting))
	}
	for i, w := range f.waiting {
		if w.Lock != m.waiting[i].Lock || w.ticket != m.waiting[i].Ticket {
			return fmt.Errorf("waiter %d is %+v, want %+v", i, w, m.waiting[i])
		}
	}
	return nil
}

func randomLockOp(rng *rand.Rand) Op {
	owner := LockOwner{Node: ids.NodeID(1 + rng.IntN(2)), Incarnation: uint32(1 + rng.IntN(2)), ID: uint64(rng.IntN(2))}
	l := Lock{Owner: owner, Flock: rng.IntN(4) == 0, Exclusive: rng.IntN(2) == 0, PID: 7, End: MaxLockEnd}
	if !l.Flock {
		l.Start = rng.Uint64N(modelBytes)
		if end := l.Start + rng.Uint64N(modelBytes-l.Start); end < modelBytes-1 {
			l.End = end
		}
	}
	switch rng.IntN(12) {
	case 0:
		return TestLock{Ino: 5, Lock: l}
	case 1:
		return CancelLock{Ino: 5, Owner: owner, Ticket: rng.Uint64N(4)}
	case 2:
		return ReleaseNode{Node: owner.Node, Incarnation: owner.Incarnation}
	case 3, 4, 5:
		return Unlock{Ino: 5, Owner: owner, Flock: l.Flock, Start: l.Start, End: l.End}
	}
	return SetLock{Ino: 5, Lock: l, Wait: rng.IntN(2) == 0, Ticket: rng.Uint64N(4)}
}

// T7: random lock operations agree with the model. T1: a replica that commits them in one batch
// reaches the same state.
func TestRandomLocks(t *testing.T) {
	seeds := 30
	if testing.Short() {
		seeds = 6
	}
	for seed := range testenv.Seeds(t, 0, seeds) {
		h := newHarness(t)
		m := &lockModel{held: map[LockOwner]*[2][modelBytes]byte{}}
		rng := rand.New(rand.NewPCG(seed, 5))
		replica := &replica{x: index.New(index.NewMem(), index.Config{})}
		root := h.must(Init{})
		replica.apply(t, h.now, Init{}, errs.OK, root)
		for i := range 300 {
			op := randomLockOp(rng)
			kind, body := h.do(op)
			replica.apply(t, h.now, op, kind, body)
			granted, waiting := m.apply(op)
			res, err := DecodeLockResult(body)
			if body != nil && (err != nil || res.Granted != granted || res.Waiting != waiting) {
				t.Fatalf("T7: seed %d, step %d: %T%+v: %+v, want granted %v, waiting %v",
					seed, i, op, op, res, granted, waiting)
			}
			if err := m.compare(loadLocks(h.r(), 5)); err != nil {
				t.Fatalf("T7: seed %d, step %d: %T%+v: %v", seed, i, op, op, err)
			}
			h.check()
		}
		replica.commit(t)
		if a, b := LockDigest(h.r()), LockDigest(replica.x.At(ids.Namespace, h.now)); a != b {
			t.Fatalf("T1: seed %d: digests of locks %x and %x", seed, a, b)
		}
	}
}

func (h *harness) lock(op SetLock) (LockResult, errs.Kind) {
	h.t.Helper()
	kind, body := h.do(op)
	h.check()
	if kind != errs.OK {
		return LockResult{}, kind
	}
	res, err := DecodeLockResult(body)
	if err != nil {
		h.t.Fatal(err)
	}
	return res, kind
}

// wait submits a blocking request for an exclusive lock. Owners are spread over three nodes by id.
func (h *harness) wait(id uint64, ino ids.Ino, detect bool) (LockResult, errs.Kind) {
	h.t.Helper()
	l := Lock{Owner: LockOwner{Node: 1 + ids.NodeID(id%3), Incarnation: 1, ID: id}, Exclusive: true, End: MaxLockEnd}
	return h.lock(SetLock{Ino: ino, Lock: l, Wait: true, Ticket: uint64(ino), Detect: detect})
}

// T7: short and long wait cycles across nodes are detected, unless an owner in the cycle is an open
// file.
func TestDeadlock(t *testing.T) {
	for _, n := range []uint64{2, 3, 50} {
		h := newWithRoot(t)
		for id := range n {
			if res, kind := h.wait(id, ids.Ino(100+id), true); !res.Granted {
				t.Fatal(res, kind)
			}
		}
		for id := range n - 1 {
			if res, kind := h.wait(id, ids.Ino(101+id), true); !res.Waiting {
				t.Fatal(res, kind)
			}
		}
		if res, kind := h.wait(n-1, 100, true); kind != errs.Deadlock {
			t.Fatalf("cycle of %d: got %+v, %v; want Deadlock", n, res, kind)
		}
		if res, kind := h.wait(n-1, 100, false); !res.Waiting {
			t.Fatalf("request without detection: got %+v, %v; want Waiting", res, kind)
		}
		if res, _ := h.wait(n, 100, true); !res.Waiting {
			t.Fatalf("owner outside the cycle: got %+v, want Waiting", res)
		}
	}
}

// T7: repeated locking and unlocking accumulates no history.
func TestLocksAreUnversioned(t *testing.T) {
	h := newWithRoot(t)
	o := LockOwner{Node: 1, Incarnation: 1, ID: 1}
	rows := func() (n int) {
		for _, k := range [][]byte{lockKey(9), waitKey(o, 9)} {
			h.x.History(ids.Namespace, k, func(hlc.Timestamp, []byte, bool) bool { n++; return true })
		}
		return n
	}
	for range 100 {
		h.must(SetLock{Ino: 9, Lock: Lock{Owner: o, End: MaxLockEnd}})
		if rows() != 1 {
			t.Fatalf("%d records while locked, want 1", rows())
		}
		h.must(Unlock{Ino: 9, Owner: o, End: MaxLockEnd})
		if rows() != 0 {
			t.Fatalf("%d records after unlock, want 0", rows())
		}
	}
}

// The number of locks of a file is bounded.
func TestTooManyLocks(t *testing.T) {
	h := newWithRoot(t)
	o := LockOwner{Node: 1, Incarnation: 1, ID: 1}
	f := fileLocks{}
	for i := range uint64(MaxLocks) {
		f.insert(Lock{Owner: o, Start: 2 * i, End: 2 * i})
	}
	tx := h.x.Begin()
	tx.Writer(ids.Namespace, h.now).PutUnversioned(lockKey(9), f.encode())
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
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
	h := newWithRoot(t)
	o, other := LockOwner{Node: 1, Incarnation: 1, ID: 1}, LockOwner{Node: 2, Incarnation: 1, ID: 1}
	f := fileLocks{}
	for i := range uint64(maxHeld - 3) {
		f.held = append(f.held, Lock{Owner: o, Start: 2 * i, End: 2 * i, Exclusive: true})
	}
	f.held = append(f.held, Lock{Owner: o, Start: 1 << 20, End: 1 << 21, Exclusive: true})
	tx := h.x.Begin()
	tx.Writer(ids.Namespace, h.now).PutUnversioned(lockKey(9), f.encode())
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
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
	if _, kind := h.lock(SetLock{Ino: 9, Lock: Lock{Owner: other, End: MaxLockEnd}, Wait: true}); kind != errs.NoLocks {
		t.Fatal(kind)
	}
	h.must(Unlock{Ino: 9, Owner: o, End: MaxLockEnd})
	if res, kind := h.lock(SetLock{Ino: 9, Lock: Lock{Owner: other, End: MaxLockEnd}}); !res.Granted {
		t.Fatal(kind)
	}
	h.check()
}

// T6: lock records survive a round trip, and arbitrary input does not crash the decoder.
func FuzzLocks(f *testing.F) {
	l := Lock{Owner: LockOwner{1, 2, 3}, Start: 4, End: 50, PID: 6, Exclusive: true}
	some := fileLocks{held: []Lock{l, {Owner: l.Owner, Flock: true, End: MaxLockEnd}}, waiting: []waiter{{l, 9, true}}}
	f.Add(some.encode())
	f.Add([]byte{0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		locks, err := decodeLocks(b)
		if err != nil {
			return
		}
		if again, err := decodeLocks(locks.encode()); err != nil || !bytes.Equal(again.encode(), locks.encode()) {
			t.Fatalf("%x: %v", b, err)
		}
	})
}

func BenchmarkLock(b *testing.B) {
	h := newWithRoot(b)
	o := LockOwner{Node: 1, Incarnation: 1, ID: 1}
	ops := [][]byte{
		SetLock{Ino: 9, Lock: Lock{Owner: o, Exclusive: true, Start: 5, End: 9}}.Encode(),
		Unlock{Ino: 9, Owner: o, End: MaxLockEnd}.Encode(),
	}
	for i := 0; b.Loop(); i++ {
		if kind, _ := h.apply(ops[i%2]); kind != errs.OK {
			b.Fatal(kind)
		}
	}
}
