package group

import (
	"strings"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/statemachine"
)

// harness applies operations to shard 1 of a machine.
type harness struct {
	m  *Machine
	x  *index.Index
	at hlc.Timestamp
}

func newHarness(g ids.Group) *harness {
	return &harness{m: NewMachine(fsmachine.Machine{}, g), x: index.New(index.NewMem(), index.Config{})}
}

func (h *harness) apply(t testing.TB, op []byte) errs.Kind {
	h.at++
	tx := h.x.Begin()
	kind, _ := h.m.Dispatch(tx, 1, 1, h.at, op, statemachine.DataRef{})
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	return kind
}

func (h *harness) size() int64 {
	a, _ := contents.Stat(h.x.At(1, hlc.Latest), 7)
	return a.Size
}

func resize(size int64) []byte { return contents.Truncate{Ino: 7, Size: size}.Encode() }

func envelope(incarnation uint32, counter, seals uint64, size int64) []byte {
	e := Envelope{Origin: 5, Incarnation: incarnation, Mount: incarnation, Counter: counter, Seals: seals, Op: resize(size)}
	return e.Encode()
}

func step(a Action, move, attempt, seq uint64) []byte {
	s := Step{Action: a, Move: move, Attempt: attempt, Seq: seq}
	return s.Encode()
}

type transition struct {
	name string
	op   []byte
	kind errs.Kind
	size int64 // of the file afterwards
}

func (h *harness) run(t *testing.T, script []transition) {
	for _, s := range script {
		if kind := h.apply(t, s.op); kind != s.kind || h.size() != s.size {
			t.Fatalf("%s: %v and size %d, want %v and %d", s.name, kind, h.size(), s.kind, s.size)
		}
		skipped := s.kind == errs.Duplicate || s.kind == errs.Moved || s.kind == errs.Fenced
		if Skipped(h.x, h.at) != skipped { // GR6
			t.Fatalf("%s: Skipped = %v", s.name, !skipped)
		}
		if text := Describe(s.op, 0, func([]byte) string { return "resize" }); strings.Contains(text, "cannot") {
			t.Fatalf("%s: described as %q", s.name, text)
		}
	}
}

// GR1, GR2, GR3.
func TestSource(t *testing.T) {
	refused := Envelope{Origin: 5, Incarnation: 1, Mount: 1, Counter: 3, Refusal: errs.NoSpace}
	newHarness(First).run(t, []transition{
		{"first", envelope(1, 1, 0, 2), errs.OK, 2},
		{"second", envelope(1, 2, 0, 3), errs.OK, 3},
		{"first again", envelope(1, 1, 0, 2), errs.Duplicate, 3},
		{"refused", refused.Encode(), errs.NoSpace, 3},
		{"refused one through another member", envelope(1, 3, 0, 4), errs.Duplicate, 3},
		{"other seal count", envelope(1, 4, 1, 4), errs.Moved, 3},
		{"next incarnation", envelope(2, 1, 0, 5), errs.OK, 5},
		{"earlier incarnation", envelope(1, 9, 0, 6), errs.Fenced, 5},
		{"fence", Fence{Origin: 5, Mount: 2}.Encode(), errs.OK, 5},
		{"lower fence", Fence{Origin: 5, Mount: 1}.Encode(), errs.OK, 5},
		{"fenced", envelope(2, 2, 0, 6), errs.Fenced, 5},
		{"after the fence", envelope(3, 1, 0, 7), errs.OK, 7},
		{"drop while owned", step(Drop, 1, 0, 0), errs.OK, 7},
		{"seal", step(Seal, 2, 0, 0), errs.OK, 7},
		{"seal again", step(Seal, 2, 0, 0), errs.OK, 7},
		{"sealed", envelope(3, 2, 1, 8), errs.Moved, 7},
		{"repeated after the seal", envelope(3, 1, 0, 7), errs.Duplicate, 7},
		{"drop of an earlier move", step(Drop, 1, 0, 0), errs.Stale, 7},
		{"unseal by a later move", step(Unseal, 3, 0, 0), errs.Stale, 7},
		{"unseal", step(Unseal, 2, 0, 0), errs.OK, 7},
		{"seal, delayed", step(Seal, 2, 0, 0), errs.Stale, 7},
		{"owned again", envelope(3, 3, 1, 8), errs.OK, 8},
		{"unseal that overtakes its seal", step(Unseal, 3, 0, 0), errs.OK, 8},
		{"that seal", step(Seal, 3, 0, 0), errs.Stale, 8},
		{"next seal", step(Seal, 4, 0, 0), errs.OK, 8},
		{"discard", step(Discard, 4, 0, 0), errs.OK, 0},
		{"unseal without a copy", step(Unseal, 4, 0, 0), errs.Stale, 0},
	})
}

// GR1: the origin repeats a rejected operation with a new counter, so the old one must stay rejected.
func TestRejectionIsFinal(t *testing.T) {
	newHarness(2).run(t, []transition{
		{"begin", step(Begin, 2, 1, 0), errs.OK, 0},
		{"complete", step(Complete, 2, 1, 0), errs.OK, 0},
		{"too early", envelope(1, 1, 0, 9), errs.Moved, 0},
		{"activate", step(Activate, 2, 0, 0), errs.OK, 0},
		{"the same through another gateway", envelope(1, 1, 0, 9), errs.Moved, 0},
		{"with a new counter", envelope(1, 2, 0, 9), errs.OK, 9},
	})
}

// GR4: a subgroup shares only a piece that another has imported in the same attempt.
func TestSharedPiece(t *testing.T) {
	h := newHarness(2)
	for _, c := range []struct {
		name    string
		sub     ids.Subgroup
		action  Action
		attempt uint64
		piece   Piece
		want    errs.Kind
	}{
		{"begin", 1, Begin, 1, Piece{}, errs.OK},
		{"begin another", 2, Begin, 1, Piece{}, errs.OK},
		{"begin a later attempt", 3, Begin, 2, Piece{}, errs.OK},
		{"share what a crash has lost", 2, Import, 1, Piece{LSN: 64, With: 1}, errs.Stale},
		{"import", 1, Import, 1, Piece{LSN: 64, Len: 100}, errs.OK},
		{"share across attempts", 3, Import, 2, Piece{LSN: 64, With: 1}, errs.Stale},
		{"share", 2, Import, 1, Piece{LSN: 64, With: 1}, errs.OK},
		{"discard the importer", 1, Discard, 0, Piece{}, errs.OK},
	} {
		h.at++
		tx, s := h.x.Begin(), Step{Action: c.action, Move: 1, Attempt: c.attempt, Pieces: []Piece{c.piece}}
		kind, _ := h.m.Dispatch(tx, c.sub, 1, h.at, s.Encode(), statemachine.DataRef{LSN: 4096, Len: c.piece.Len})
		if err := tx.Commit(); err != nil || kind != c.want {
			t.Fatalf("%s: %v, %v", c.name, kind, err)
		}
	}
	var kept statemachine.DataRef
	err := h.m.References(h.x, h.x.At(0, hlc.Latest), 2, func(ref statemachine.DataRef) error { kept = ref; return nil })
	if err != nil || kept != (statemachine.DataRef{LSN: 4096, Len: 100}) {
		t.Errorf("the sharer keeps %+v from garbage collection: %v", kept, err)
	}
}

// A move borrows only from a row that still has the data that the mover saw, in a shard that the group owns.
func TestBorrow(t *testing.T) {
	h, key := newHarness(First), contents.ExtentKey(7, 0, 0)
	dispatch := func(sub ids.Subgroup, op []byte, dataLen int) {
		t.Helper()
		h.at++
		tx := h.x.Begin()
		kind, _ := h.m.Dispatch(tx, sub, 1, h.at, op, statemachine.DataRef{LSN: uint64(h.at) << 12, Len: dataLen})
		if err := tx.Commit(); err != nil || kind != errs.OK {
			t.Fatal(kind, err)
		}
	}
	write := func(sub ids.Subgroup) Row {
		e := Envelope{Origin: 5, Incarnation: 1, Mount: 1, Counter: uint64(h.at) + 1, Seals: h.m.seals}
		e.Op = contents.Write{Ino: 7}.Encode()
		dispatch(sub, e.Encode(), 100)
		value, _ := h.x.At(sub, hlc.Latest).Get(key)
		return Row{Key: key, Value: value}
	}
	overwritten, current, sealed := write(2), write(2), write(3)
	dispatch(3, step(Seal, 1, 0, 0), 0)
	for _, op := range [][]byte{step(Seal, 1, 0, 0), step(Discard, 1, 0, 0), step(Begin, 2, 1, 0)} {
		dispatch(1, op, 0)
	}
	borrow := Step{
		Action: Borrow, Move: 2, Attempt: 1, Rows: []Row{overwritten, current, sealed},
		Pieces: []Piece{{LSN: 1, With: 2}, {LSN: 2, With: 2}, {LSN: 3, With: 3}},
	}
	dispatch(1, borrow.Encode(), 0)
	write(2)
	dispatch(1, borrow.Encode(), 0) // a repetition
	var kept []statemachine.DataRef
	err := h.m.References(h.x, h.x.At(0, hlc.Latest), 1, func(ref statemachine.DataRef) error {
		kept = append(kept, ref)
		return nil
	})
	if want, _ := contents.Reference(key, current.Value); err != nil || len(kept) != 1 || kept[0].LSN != want.LSN {
		t.Errorf("the borrower keeps %+v from garbage collection, want %+v: %v", kept, want, err)
	}
}

// GR4.
func TestDestination(t *testing.T) {
	source := newHarness(First)
	rows := func(attempt, seq uint64, size int64) []byte {
		source.apply(t, envelope(1, uint64(source.at)+1, 0, size))
		value, _ := source.x.At(1, hlc.Latest).Get(contents.AttrKey(7))
		s := Step{Action: Import, Move: 2, Attempt: attempt, Seq: seq}
		s.Rows = []Row{{Key: contents.AttrKey(7), Value: value, Since: source.at}}
		return s.Encode()
	}
	newHarness(2).run(t, []transition{
		{"begin", step(Begin, 2, 1, 0), errs.OK, 0},
		{"import", rows(1, 0, 1), errs.OK, 1},
		{"incoming", envelope(1, 1, 0, 9), errs.Moved, 1},
		{"second attempt", step(Begin, 2, 2, 0), errs.NotEmpty, 1},
		{"drop the first", step(Drop, 2, 2, 0), errs.OK, 0},
		{"first attempt, delayed", step(Begin, 2, 0, 0), errs.Stale, 0},
		{"begin again", step(Begin, 2, 2, 0), errs.OK, 0},
		{"import of the first attempt", rows(1, 0, 2), errs.Stale, 0},
		{"import after a gap", rows(2, 1, 3), errs.Stale, 0},
		{"import again", rows(2, 0, 4), errs.OK, 4},
		{"repeated import", rows(2, 0, 5), errs.OK, 4},
		{"drop of the first, delayed", step(Drop, 2, 2, 0), errs.Stale, 4},
		{"complete with an import missing", step(Complete, 2, 2, 2), errs.Stale, 4},
		{"activate an incomplete copy", step(Activate, 2, 0, 0), errs.Stale, 4},
		{"complete", step(Complete, 2, 2, 1), errs.OK, 4},
		{"complete, but not active", envelope(1, 1, 0, 9), errs.Moved, 4},
		{"third attempt", step(Begin, 2, 3, 0), errs.Exists, 4},
		{"drop for the third attempt", step(Drop, 2, 3, 0), errs.Stale, 4},
		{"activate", step(Activate, 2, 0, 0), errs.OK, 4},
		{"activate again", step(Activate, 2, 0, 0), errs.OK, 4},
		{"seal by the same move", step(Seal, 2, 0, 0), errs.Stale, 4},
		{"owned", envelope(1, 2, 0, 9), errs.OK, 9},
	})
	newHarness(2).run(t, []transition{
		{"begin", step(Begin, 2, 1, 0), errs.OK, 0},
		{"import", rows(1, 0, 1), errs.OK, 1},
		{"complete", step(Complete, 2, 1, 1), errs.OK, 1},
		{"discard", step(Discard, 2, 0, 0), errs.OK, 0},
		{"begin, delayed", step(Begin, 2, 2, 0), errs.Stale, 0},
		{"activate, delayed", step(Activate, 2, 0, 0), errs.Stale, 0},
		{"the next move", step(Begin, 3, 1, 0), errs.OK, 0},
		{"activate too early", step(Activate, 3, 1, 0), errs.Stale, 0},
		{"complete", step(Complete, 3, 1, 0), errs.OK, 0},
		{"activate", step(Activate, 3, 0, 0), errs.OK, 0},
		{"owned", envelope(1, 1, 0, 9), errs.OK, 9},
	})
}

func TestRegistry(t *testing.T) {
	h := newHarness(First)
	h.run(t, []transition{
		{"create", Put{Key: "k", Value: []byte("1")}.Encode(), errs.OK, 0},
		{"create again", Put{Key: "k", Value: []byte("2")}.Encode(), errs.Stale, 0},
		{"update", Put{Key: "k", Revision: 1, Value: []byte("3")}.Encode(), errs.OK, 0},
		{"delete an old revision", Put{Key: "k", Revision: 1}.Encode(), errs.Stale, 0},
	})
	if e := Entries(h.x)["k"]; e.Revision != 3 || string(e.Value) != "3" {
		t.Errorf("entry is %+v", e)
	}
	if h.apply(t, Put{Key: "k", Revision: 3}.Encode()); len(Entries(h.x)) > 0 {
		t.Error("the entry was not deleted")
	}
}

// GR5.
func FuzzDispatch(f *testing.F) {
	f.Add(envelope(1, 2, 0, 2))
	f.Add(resize(2))
	f.Add(step(Seal, 1, 0, 0))
	f.Add(Put{Key: "k", Value: []byte("v")}.Encode())
	f.Add(Fence{Origin: 1, Mount: 1}.Encode())
	f.Fuzz(func(t *testing.T, op []byte) {
		h := newHarness(First)
		h.apply(t, envelope(1, 1, 0, 1))
		if h.apply(t, op) != errs.OK && (h.size() != 1 || StateOf(h.x, First, 1) != Owned || len(Entries(h.x)) > 0) {
			t.Fatal("a failed operation changed the state")
		}
		_, _ = DecodeOutcome(op)
		_, _ = DecodeOwnership(op)
	})
}

// GR8: whatever state a stale replica had, and wherever its rewind is interrupted, a file that it may have
// forgotten is lost by the time that it owns the shard.
func TestLossPrecedesOwnership(t *testing.T) {
	history := [][]byte{step(Begin, 1, 1, 0), step(Complete, 1, 1, 0), step(Activate, 1, 0, 0), step(Seal, 2, 0, 0)}
	for _, c := range []struct {
		steps int // of history, that the replica has
		a     Assignment
	}{
		{0, Assignment{Owns: true}}, {1, Assignment{Owns: true}}, {2, Assignment{Owns: true}},
		{2, Assignment{Owns: true, Arriving: 1}}, {4, Assignment{Owns: true}},
	} {
		h := newHarness(2)
		for _, op := range history[:c.steps] {
			h.apply(t, op)
		}
		state := func() shard { return getShard(h.x.At(system, hlc.Latest), 2, 1) }
		for _, s := range rewindSteps(state(), c.a, 7) {
			if kind := h.apply(t, s.Encode()); kind != errs.OK {
				t.Fatalf("%+v: %+v fails with %v", c, s, kind)
			}
			if file, _ := contents.Stat(h.x.At(1, hlc.Latest), 7); state().state == Owned && !file.Lost {
				t.Fatalf("%+v: after %+v, the file reads as empty", c, s)
			}
		}
		if state().state != Owned {
			t.Errorf("%+v: the shard is in state %v", c, state().state)
		}
	}
}

// GR8: a rewind skips inode numbers once, however often it is repeated. The next one skips again.
func TestRepeatedRewindOfTheNamespace(t *testing.T) {
	h := newHarness(First)
	apply := func(op []byte) ids.Ino {
		h.at++
		tx := h.x.Begin()
		if kind, _ := h.m.Dispatch(tx, ids.Namespace, 1, h.at, op, statemachine.DataRef{}); kind != errs.OK || tx.Commit() != nil {
			t.Fatalf("%x: %v", op, kind)
		}
		return namespace.LastInode(h.x.At(ids.Namespace, hlc.Latest))
	}
	last := apply((&Envelope{Origin: 5, Incarnation: 1, Mount: 1, Counter: 1, Op: namespace.Init{}.Encode()}).Encode())
	rewind := func(s Step) {
		for i := range 3 {
			s.Action, s.Seq = Rewind, uint64(last)
			next := apply(s.Encode())
			if next > last != (i == 0) {
				t.Errorf("%+v: attempt %d takes the last inode from %d to %d", s, i, last, next)
			}
			last = next
		}
	}
	h.at += 10
	rewind(Step{Since: h.at})
	rewind(Step{Since: h.at})
	for move := uint64(1); move <= 2; move++ {
		apply(step(Seal, move, 0, 0))
		rewind(Step{Move: move, Attempt: 1})
		apply(step(Unseal, move, 0, 0))
	}
}

// GR8: the history that a shard may have missed begins at its seal, or when its replica fell behind.
func TestBeginningOfALoss(t *testing.T) {
	const stale, sealed = 10, 20
	rewind := func(since hlc.Timestamp) Step { return Step{Action: Rewind, Move: 1, Seq: 7, Since: since} }
	for _, c := range []struct {
		steps []Step
		want  hlc.Timestamp
	}{
		{[]Step{{Action: Seal, Move: 1}, {Action: Seal, Move: 1}, rewind(0)}, sealed},
		{[]Step{{Action: Seal, Move: 1}, rewind(sealed + 1)}, sealed},
		{append(rewindSteps(shard{state: Owned}, Assignment{Leaving: 1}, 7), rewind(0)), stale},
	} {
		h := newHarness(First)
		h.apply(t, envelope(1, 1, 0, 3))
		h.at = sealed - 1
		for _, s := range c.steps {
			if s.Move == 0 {
				s.Since = stale
			}
			if kind := h.apply(t, s.Encode()); kind != errs.OK {
				t.Fatalf("%+v: %v", s, kind)
			}
			h.at += 5
		}
		for _, at := range []hlc.Timestamp{c.want, c.want + 1} {
			if a, _ := contents.Stat(h.m.ReadAt(h.x, 1, at), 7); a.Lost != (at > c.want) {
				t.Errorf("%+v: at %d, the file is %+v", c, at, a)
			}
		}
	}
}
