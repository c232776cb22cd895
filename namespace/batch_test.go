package namespace

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"testing"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

// A queuer is a holder with a delegation.
type queuer struct {
	*harness
	AcquireResult
	batches uint64
}

func (h *harness) acquire(op Acquire) *queuer {
	h.t.Helper()
	op.Holder, op.Begin, op.Numbers = cmp.Or(op.Holder, reader), true, MaxReserved
	res, _ := DecodeAcquireResult(h.must(op))
	h.check()
	return &queuer{harness: h, AcquireResult: res}
}

func (q *queuer) step(op Op) Step {
	s := Step{Op: WithAuthor(op.Encode(), ids.Author{Node: reader.Node}), Called: 1 + int64(q.now)/2}
	if _, ok := op.(Create); ok {
		s.Ino = q.Numbers.Next
		q.Numbers.Next++
	}
	return s
}

func (q *queuer) send(steps ...Step) (kind errs.Kind, stop bool) {
	kind, body := q.apply(Batch{reader, q.batches, steps, dataformat.Current}.Encode())
	if kind == errs.OK {
		q.batches++
		stop, _ = DecodeStop(body)
	}
	return kind, stop
}

func newFile(dir ids.Ino, name any) Create {
	return Create{Parent: dir, Name: fmt.Sprint(name), Mode: Regular.Mode(), Exclusive: true}
}

// The inodes of newDelegationTree. movedOut and linkedOut were created in /top/held, and are now only in /other.
const topDir, heldDir, otherDir, heldFile, movedOut, linkedOut ids.Ino = 2, 3, 4, 5, 6, 7

func newDelegationTree(t *testing.T) *harness {
	h := newWithRoot(t)
	for _, op := range []Op{
		Create{Parent: ids.RootIno, Name: "top", Mode: Directory.Mode()}, Create{Parent: topDir, Name: "held", Mode: Directory.Mode()},
		Create{Parent: ids.RootIno, Name: "other", Mode: Directory.Mode()},
		newFile(heldDir, "f"), newFile(heldDir, "moved"), newFile(heldDir, "linked"),
		Rename{OldParent: heldDir, OldName: "moved", NewParent: otherDir, NewName: "moved"},
		Link{linkedOut, otherDir, "linked"}, Unlink{heldDir, "linked"},
	} {
		h.must(op)
	}
	return h
}

func (h *harness) acquireHeld() *queuer { return h.acquire(Acquire{Needed: []ids.Ino{heldDir}}) }

// T16: an exclusive lease holds up exactly the operations whose outcome its queue may decide, until it is recalled.
func TestExclusiveConflicts(t *testing.T) {
	for _, c := range []struct {
		op     Op
		leased bool
	}{
		{newFile(heldDir, "new"), true}, {newFile(heldDir, "f"), true}, {Unlink{heldDir, "absent"}, true},
		{Tmpfile{Parent: heldDir}, true}, {Rmdir{topDir, "held"}, true}, {SetAttr{Ino: movedOut, Valid: AttrMode}, true},
		{retain.Snapshot{Dir: topDir, Name: "s"}, true}, {SetQuota{topDir, Limits{Files: 9}}, true},
		{Rename{OldParent: ids.RootIno, OldName: "top", NewParent: otherDir, NewName: "top"}, true},
		{Rename{OldParent: ids.RootIno, OldName: "top", NewParent: ids.RootIno, NewName: "new"}, false},
		{retain.Snapshot{Dir: otherDir, Name: "s"}, false}, {newFile(topDir, "new"), false},
	} {
		h, op := newDelegationTree(t), WithAuthor(c.op.Encode(), ids.Author{Node: writer.Node})
		h.acquireHeld()
		kind, body := h.apply(op)
		if (kind == errs.Leased) != c.leased {
			t.Errorf("%#v: %v", c.op, kind)
		}
		if claims, _ := DecodeConflicts(body); kind == errs.Leased {
			recalled := len(h.intend(claims)) > 0
			h.must(Return{Holder: reader, Delegation: true})
			again := h.acquireHeld().Granted
			if kind, _ = h.apply(op); !recalled || len(again) > 0 || kind == errs.Leased {
				t.Errorf("%#v: recalled is %v, the holder gets %v again, and the repetition says %v", c.op, recalled, again, kind)
			}
		}
	}
}

// T16: a stalled holder returns some of its directories once, and cannot change them afterwards.
func TestNarrowDelegation(t *testing.T) {
	h := newDelegationTree(t)
	q := h.acquire(Acquire{Needed: []ids.Ino{topDir, heldDir, otherDir}})
	for _, keep := range [][]ids.Ino{{otherDir, heldDir}, {heldDir}} {
		h.must(Return{Holder: reader, Draining: keep})
		h.check()
	}
	for _, dir := range []ids.Ino{topDir, heldDir, otherDir} {
		own, _ := q.send(q.step(newFile(dir, "own")))
		other, _ := h.apply(WithAuthor(newFile(dir, "other").Encode(), ids.Author{Node: writer.Node}))
		if kept := dir != topDir; (own == errs.OK) != kept || (other == errs.Leased) != kept {
			t.Errorf("in directory %d, the holder gets %v and another mount %v", dir, own, other)
		}
	}
}

// T16
func TestAcquireRefusals(t *testing.T) {
	held := []ids.Ino{heldDir}
	for name, op := range map[string]Op{
		"a lease":            Lease{Holder: writer, Claims: []Claim{{Dir: heldDir, Parts: Paths}}},
		"an intent":          Intend{Holder: writer, Claims: []Claim{{Dir: heldDir, Parts: Contents}}},
		"an exclusive lease": Acquire{Holder: writer, Begin: true, Needed: held},
		"a pending quota":    SetQuota{topDir, Limits{Files: 1 << 30}},
	} {
		h := newDelegationTree(t)
		if h.must(op); len(h.acquireHeld().Granted) > 0 {
			t.Errorf("granted in spite of %s", name)
		}
	}
	h := newDelegationTree(t)
	q := h.acquire(Acquire{Root: topDir, Needed: held, Likely: []ids.Ino{otherDir, ids.RootIno, heldFile, 99}})
	shared := h.lease(writer, Claim{Dir: heldDir, Parts: AllParts})
	if !slices.Equal(q.Granted, held) || len(shared.Granted) > 0 {
		t.Errorf("the holder gets %v, and another mount %v", q.Granted, shared.Granted)
	}
}

// T5 T16: a batch that oversteps its delegation changes nothing.
func TestBatchRefusals(t *testing.T) {
	plain := func(op Op) func(*queuer) Step { return func(q *queuer) Step { return q.step(op) } }
	edited := func(edit func(*queuer, *Step)) func(*queuer) Step {
		return func(q *queuer) Step { s := q.step(newFile(heldDir, "g")); edit(q, &s); return s }
	}
	for name, bad := range map[string]func(*queuer) Step{
		"another directory": plain(newFile(otherDir, "g")),
		"a moved file":      plain(SetAttr{Ino: movedOut, Valid: AttrMode}),
		"a linked file":     plain(Link{linkedOut, heldDir, "back"}),
		"a failing step":    plain(newFile(heldDir, "f")),
		"a whiteout":        plain(Rename{OldParent: heldDir, OldName: "f", NewParent: heldDir, NewName: "g", Flags: RenameWhiteout}),
		"a used number":     edited(func(_ *queuer, s *Step) { s.Ino-- }),
		"another number":    edited(func(q *queuer, s *Step) { s.Ino = q.Numbers.End }),
		"another author":    edited(func(_ *queuer, s *Step) { s.Op = newFile(heldDir, "g").Encode() }),
		"a missing batch":   edited(func(q *queuer, _ *Step) { q.batches++ }),
		"a revocation": edited(func(q *queuer, _ *Step) {
			claims := []Claim{{Dir: heldDir, Parts: Exclusive}}
			q.intend(claims, Blocker{reader.Node, q.intend(claims)[0].At, true})
		}),
	} {
		q := newDelegationTree(t).acquireHeld()
		steps, before := []Step{q.step(newFile(heldDir, "first")), bad(q)}, Digest(q.r())
		if kind, _ := q.send(steps...); kind == errs.OK || Digest(q.r()) != before {
			t.Errorf("%s: %v", name, kind)
		}
	}
}

// T17: a batch leaves the rows that the previews of its steps have shown, but for the timestamp.
func TestBatchMatchesPreviews(t *testing.T) {
	rng, applied := testenv.Rand(t), 0
	q := newDelegationTree(t).acquire(Acquire{Needed: []ids.Ino{heldDir, otherDir}})
	dirs, inos := []ids.Ino{heldDir, otherDir}, []ids.Ino{heldFile, movedOut}
	dir := func() ids.Ino { return dirs[rng.IntN(1+rng.IntN(len(dirs)))] }
	name, ino := func() string { return fmt.Sprint(rng.IntN(3)) }, func() ids.Ino { return inos[rng.IntN(len(inos))] }
	for range 100 {
		draft := &batchRun{Reader: q.r(), byKey: map[string]int{}}
		var steps []Step
		for range 20 {
			s := q.step([]Op{
				newFile(dir(), name()), Create{Parent: dir(), Name: name(), Mode: Directory.Mode(), Exclusive: true},
				Unlink{dir(), name()}, Rmdir{dir(), name()}, Link{ino(), dir(), name()},
				Rename{OldParent: dir(), OldName: name(), NewParent: dir(), NewName: name(), Flags: RenameFlags(rng.IntN(3))},
				SetAttr{Ino: ino(), Valid: AttrMode, Mode: rng.Uint32()}, SetAttr{Ino: dir(), Valid: AttrMtimeNow},
				SetXattr{Ino: ino(), Name: name()}, RemoveXattr{ino(), name()},
			}[rng.IntN(10)])
			p := PreviewStep(dataformat.Current, draft, s, 0)
			if p.Dirs == nil || p.Kind != errs.OK {
				continue
			}
			for _, row := range p.Rows {
				draft.add(write{key: row.Key, value: row.Value, remove: row.Deleted})
			}
			if n, err := Stat(draft, s.Ino); n.IsDir() {
				dirs = append(dirs, s.Ino)
			} else if err == nil {
				inos = append(inos, s.Ino)
			}
			steps = append(steps, s)
		}
		if kind, _ := q.send(steps...); kind != errs.OK {
			t.Fatal(kind)
		}
		for _, w := range draft.writes {
			if got, ok := q.r().Get(w.key); ok == w.remove || ok && !bytes.Equal(asShown(w.key, got), asShown(w.key, w.value)) {
				t.Fatalf("row %q is %x, and was previewed as %x", w.key, got, w.value)
			}
		}
		applied += len(steps)
	}
	if q.check(); applied < 200 {
		t.Errorf("only %d steps were applied", applied)
	}
}

// asShown replaces the timestamps of an inode by the times that stat(2) shows. It omits the timestamp
// of an orphan, which is that of the batch.
func asShown(key, value []byte) []byte {
	if IsOrphanKey(key) {
		o := mustOrphan(0, value)
		o.Since = 0
		return o.encode()
	}
	if !IsInodeKey(key) {
		return value
	}
	n := mustInode(0, value)
	n.Ctime, n.Btime = n.ChangeTime(), n.BirthTime()
	return n.Encode()
}

// T17: a quota keeps room for what the holder has queued when it is told to stop, and for no more.
func TestBatchNearQuota(t *testing.T) {
	h := newWithRoot(t)
	const limit = 2*MaxQueued + 10
	h.must(SetQuota{ids.RootIno, Limits{Files: limit}})
	h.must(Create{Parent: ids.RootIno, Name: "d", Mode: Directory.Mode()})
	dir, _, _ := Lookup(h.r(), ids.RootIno, "d")
	q, files := h.acquire(Acquire{Needed: []ids.Ino{dir}}), 2
	for kind := errs.OK; kind == errs.OK; files++ {
		if kind, _ = h.apply(newFile(ids.RootIno, files).Encode()); kind != errs.OK && kind != errs.Leased {
			t.Fatalf("another mount gets %v while the holder may have a queue", kind)
		}
	}
	for i := range MaxQueued {
		if kind, stop := q.send(q.step(newFile(dir, i))); kind != errs.OK || !stop {
			t.Fatalf("step %d: %v, and stop is %v", i, kind, stop)
		}
	}
	if kind, _ := q.send(q.step(SetAttr{Ino: dir, Valid: AttrMode})); kind == errs.OK {
		t.Error("the holder may go on")
	}
	if len(h.acquire(Acquire{Needed: []ids.Ino{dir}}).Granted) > 0 {
		t.Error("the holder gets a lease at the limit")
	}
}

// An outer quota keeps room for the queues under the quotas inside it.
func TestBatchNearOuterQuota(t *testing.T) {
	h := newWithRoot(t)
	const limit = 2*MaxQueued + 10
	h.must(SetQuota{ids.RootIno, Limits{Files: limit}})
	h.must(Create{Parent: ids.RootIno, Name: "d", Mode: Directory.Mode()})
	dir, _, _ := Lookup(h.r(), ids.RootIno, "d")
	h.must(SetQuota{dir, Limits{Bytes: 1 << 40}})
	q := h.acquire(Acquire{Needed: []ids.Ino{dir}})
	for kind, files := errs.OK, 0; kind == errs.OK; files++ {
		if kind, _ = h.apply(newFile(ids.RootIno, files).Encode()); kind != errs.OK && kind != errs.Leased {
			t.Fatalf("another mount gets %v while the holder may have a queue", kind)
		}
	}
	for i := range MaxQueued {
		if kind, stop := q.send(q.step(newFile(dir, i))); kind != errs.OK || !stop {
			t.Fatalf("step %d: %v, and stop is %v", i, kind, stop)
		}
	}
	if root, _ := Stat(h.r(), ids.RootIno); mustQuota(root.Quota, get(h.r(), quotaKey(root.Quota))).Used > limit {
		t.Error("the outer quota is exceeded")
	}
	if len(h.acquire(Acquire{Needed: []ids.Ino{dir}}).Granted) > 0 {
		t.Error("the holder gets a lease at the limit")
	}
}

// The unused numbers of a dead node are left to the reaper, and those of one that returns its delegation are not.
func TestUnusedNumbers(t *testing.T) {
	for want, end := range map[int]Op{0: Return{Holder: reader, Delegation: true}, MaxReserved - 1: EndHolding{reader}} {
		q := newDelegationTree(t).acquireHeld()
		q.send(q.step(newFile(heldDir, "g")), q.step(Create{Parent: heldDir, Name: "p", Mode: Fifo.Mode(), Exclusive: true}))
		if Deleted(q.r(), q.Numbers.Next) {
			t.Error("a reserved number counts as deleted, so its history could be erased in advance")
		}
		q.must(end)
		orphans := 0
		Orphans(q.r(), 0, func(ino ids.Ino, o Orphan) bool { orphans += len(o.Unused(q.r(), ino)); return true })
		if q.check(); orphans != want || LastInode(q.r()) < q.Numbers.End-1 {
			t.Errorf("%T leaves %d orphans, and the last number is %d", end, orphans, LastInode(q.r()))
		}
	}
}

// T17: a quota that is about to take over the files of another has no holder.
func TestRemovalOfInnerQuota(t *testing.T) {
	h := newWithRoot(t)
	h.must(SetQuota{ids.RootIno, Limits{Files: 1 << 20}})
	h.must(Create{Parent: ids.RootIno, Name: "d", Mode: Directory.Mode()})
	dir, _, _ := Lookup(h.r(), ids.RootIno, "d")
	h.must(SetQuota{dir, Limits{Files: 1 << 30}})
	h.acquire(Acquire{Needed: []ids.Ino{ids.RootIno}})
	if kind, _ := h.apply(SetQuota{Dir: dir}.Encode()); kind != errs.Leased {
		t.Error(kind)
	}
}

// Whatever time a holder states, a change moves the ctime forward, and not far beyond the clock.
func TestForgedCallTime(t *testing.T) {
	for _, called := range []int64{1, math.MaxInt64} {
		q := newDelegationTree(t).acquireHeld()
		before, _ := Stat(q.r(), heldFile)
		s := q.step(SetAttr{Ino: heldFile, Valid: AttrMode})
		s.Called = called
		q.send(s)
		if n, _ := Stat(q.r(), heldFile); n.ChangeTime() <= before.ChangeTime() || n.ChangeTime() > n.Ctime+int64(maxCallLead) {
			t.Errorf("a call at %d has moved the ctime from %d to %d", called, before.ChangeTime(), n.ChangeTime())
		}
	}
}
