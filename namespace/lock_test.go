package namespace

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
	"dfs/namespace/locks"
	"dfs/tests/testenv"
)

// lockModel is a reference model that tracks each owner's lock mode for each byte of a small file.
type lockModel struct {
	held    map[locks.Owner]*[2][modelBytes]byte // [fcntl, flock][offset]: 0 none, 1 shared, 2 exclusive
	waiting []modelWaiter
}

type modelWaiter struct {
	locks.SetLock
}

// modelBytes is the file's length. The last byte also represents all higher offsets.
const modelBytes = 12

func (m *lockModel) modes(o locks.Owner, flock bool) *[modelBytes]byte {
	if m.held[o] == nil {
		m.held[o] = &[2][modelBytes]byte{}
	}
	return &m.held[o][b2i(flock)]
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

func modelRange(start, end uint64) (from, to uint64) {
	return min(start, modelBytes-1), min(end, modelBytes-1) + 1
}

// free reports whether no other owner holds a lock that conflicts with l.
func (m *lockModel) free(l locks.Lock) bool {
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

func (m *lockModel) fill(o locks.Owner, flock bool, start, end uint64, mode byte) {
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

func (m *lockModel) waiterIndex(o locks.Owner, ticket uint64) int {
	return slices.IndexFunc(m.waiting, func(w modelWaiter) bool { return w.Lock.Owner == o && w.Ticket == ticket })
}

// apply executes op and reports whether the lock was granted or queued.
func (m *lockModel) apply(op Op) (granted, waiting bool) {
	defer m.grant()
	switch op := op.(type) {
	case locks.SetLock:
		return m.set(op)
	case locks.Unlock:
		m.fill(op.Owner, op.Flock, op.Start, op.End, 0)
	case locks.TestLock:
		return m.free(op.Lock), false
	case locks.CancelLock:
		i := m.waiterIndex(op.Owner, op.Ticket)
		if i >= 0 {
			m.waiting = slices.Delete(m.waiting, i, i+1)
		}
		return i < 0, false
	case locks.ReleaseNode:
		gone := func(o locks.Owner) bool { return o.Node == op.Node && o.Incarnation <= op.Incarnation }
		m.waiting = slices.DeleteFunc(m.waiting, func(w modelWaiter) bool { return gone(w.Lock.Owner) })
		for o := range m.held {
			if gone(o) {
				delete(m.held, o)
			}
		}
	}
	return false, false
}

func (m *lockModel) set(op locks.SetLock) (granted, waiting bool) {
	l := op.Lock
	mode := byte(1 + b2i(l.Exclusive))
	if op.Wait && m.waiterIndex(l.Owner, op.Ticket) >= 0 {
		return false, true
	}
	if had := m.modes(l.Owner, true)[0]; l.Flock && had != 0 && had != mode {
		m.fill(l.Owner, true, 0, locks.MaxEnd, 0)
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
func (m *lockModel) compare(held []locks.Lock, queued []locks.SetLock) error {
	got := lockModel{held: map[locks.Owner]*[2][modelBytes]byte{}}
	for _, h := range held {
		got.fill(h.Owner, h.Flock, h.Start, h.End, byte(1+b2i(h.Exclusive)))
	}
	for _, all := range []map[locks.Owner]*[2][modelBytes]byte{m.held, got.held} {
		for o := range all {
			for _, flock := range []bool{false, true} {
				if *got.modes(o, flock) != *m.modes(o, flock) {
					return fmt.Errorf("owner %v has %v, want %v", o, got.held[o], m.held[o])
				}
			}
		}
	}
	if len(queued) != len(m.waiting) {
		return fmt.Errorf("%d waiters, want %d", len(queued), len(m.waiting))
	}
	for i, w := range queued {
		if w.Lock != m.waiting[i].Lock || w.Ticket != m.waiting[i].Ticket {
			return fmt.Errorf("waiter %d is %+v, want %+v", i, w, m.waiting[i])
		}
	}
	return nil
}

func randomLockOp(rng *rand.Rand) Op {
	owner := locks.Owner{Node: ids.NodeID(1 + rng.IntN(2)), Incarnation: uint32(1 + rng.IntN(2)), ID: uint64(rng.IntN(2))}
	l := locks.Lock{Owner: owner, Flock: rng.IntN(4) == 0, Exclusive: rng.IntN(2) == 0, PID: 7, End: locks.MaxEnd}
	if !l.Flock {
		l.Start = rng.Uint64N(modelBytes)
		if end := l.Start + rng.Uint64N(modelBytes-l.Start); end < modelBytes-1 {
			l.End = end
		}
	}
	switch rng.IntN(12) {
	case 0:
		return locks.TestLock{Ino: 5, Lock: l}
	case 1:
		return locks.CancelLock{Ino: 5, Owner: owner, Ticket: rng.Uint64N(4)}
	case 2:
		return locks.ReleaseNode{Node: owner.Node, Incarnation: owner.Incarnation}
	case 3, 4, 5:
		return locks.Unlock{Ino: 5, Owner: owner, Flock: l.Flock, Start: l.Start, End: l.End}
	}
	return locks.SetLock{Ino: 5, Lock: l, Wait: rng.IntN(2) == 0, Ticket: rng.Uint64N(4)}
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
		m := &lockModel{held: map[locks.Owner]*[2][modelBytes]byte{}}
		rng := rand.New(rand.NewPCG(seed, 5))
		replica := &replica{x: index.New(index.NewMem(), index.Config{})}
		root := h.must(Init{})
		replica.apply(t, h.now, Init{}, errs.OK, root)
		for i := range 300 {
			op := randomLockOp(rng)
			kind, body := h.do(op)
			replica.apply(t, h.now, op, kind, body)
			granted, waiting := m.apply(op)
			res, err := locks.DecodeResult(body)
			if body != nil && (err != nil || res.Granted != granted || res.Waiting != waiting) {
				t.Fatalf("T7: seed %d, step %d: %T%+v: %+v, want granted %v, waiting %v",
					seed, i, op, op, res, granted, waiting)
			}
			if err := m.compare(locks.Held(h.r(), 5), locks.Queued(h.r(), 5)); err != nil {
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

func (h *harness) lock(op locks.SetLock) (locks.Result, errs.Kind) {
	h.t.Helper()
	kind, body := h.do(op)
	h.check()
	if kind != errs.OK {
		return locks.Result{}, kind
	}
	res, err := locks.DecodeResult(body)
	if err != nil {
		h.t.Fatal(err)
	}
	return res, kind
}

// wait submits a blocking request for an exclusive lock. Owners are spread over three nodes by id.
func (h *harness) wait(id uint64, ino ids.Ino, detect bool) (locks.Result, errs.Kind) {
	h.t.Helper()
	l := locks.Lock{Owner: locks.Owner{Node: 1 + ids.NodeID(id%3), Incarnation: 1, ID: id}, Exclusive: true,
		End: locks.MaxEnd}
	return h.lock(locks.SetLock{Ino: ino, Lock: l, Wait: true, Ticket: uint64(ino), Detect: detect})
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
	o := locks.Owner{Node: 1, Incarnation: 1, ID: 1}
	rows := func() (n int) {
		from := []byte{table.Lock}
		to := []byte{table.Wait + 1}
		h.r().Scan(from, to, func(_, _ []byte) bool { n++; return true })
		h.x.Superseded(ids.Namespace, from, to, func(index.Version) bool { n++; return true })
		return n
	}
	for range 100 {
		h.must(locks.SetLock{Ino: 9, Lock: locks.Lock{Owner: o, End: locks.MaxEnd}})
		if rows() != 1 {
			t.Fatalf("%d records while locked, want 1", rows())
		}
		h.must(locks.Unlock{Ino: 9, Owner: o, End: locks.MaxEnd})
		if rows() != 0 {
			t.Fatalf("%d records after unlock, want 0", rows())
		}
	}
}

func BenchmarkLock(b *testing.B) {
	h := newWithRoot(b)
	o := locks.Owner{Node: 1, Incarnation: 1, ID: 1}
	ops := [][]byte{
		locks.SetLock{Ino: 9, Lock: locks.Lock{Owner: o, Exclusive: true, Start: 5, End: 9}}.Encode(),
		locks.Unlock{Ino: 9, Owner: o, End: locks.MaxEnd}.Encode(),
	}
	for i := 0; b.Loop(); i++ {
		if kind, _ := h.apply(ops[i%2]); kind != errs.OK {
			b.Fatal(kind)
		}
	}
}
