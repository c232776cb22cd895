package streams

import (
	"testing"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
)

// populated returns a harness whose stream has a row in every table, and an unfinished upload.
func populated(t testing.TB) *harness {
	h := newHarness(t)
	h.must(Op{Code: Create, Spec: []byte("a specification that is longer than a reference")}, "")
	first := h.must(Op{Code: Append, Sender: 1, Counter: 1, Count: 1}, "\x01a")
	second := h.must(Op{Code: Append, Sender: 1, Counter: 2, Count: 1}, "\x01b")
	h.must(Op{Code: Join, Member: member(1), Info: []byte("information about the first member")}, "")
	h.must(Op{Code: Section, Member: member(1), At: first.Position, Last: true}, "whole")
	h.must(Op{Code: Section, Member: member(1), At: second.Position}, "part")
	return h
}

// sampleOps succeed on a populated stream, except for Create and Delete.
var sampleOps = []Op{
	{Code: Create, Stream: testID, Spec: []byte("spec"), Volatile: true, Replace: true},
	{Code: Append, Stream: testID, Sender: 1, Counter: 3, Count: 2},
	{Code: Join, Stream: testID, Member: member(2), Info: []byte("info")},
	{Code: Update, Stream: testID, Member: member(1), Ready: true, Info: []byte("info")},
	{Code: Leave, Stream: testID, Member: member(1)},
	{Code: Section, Stream: testID, Member: member(1), At: Position{2, 30}, Index: 1, Last: true},
	{Code: Trim, Stream: testID, At: Position{Time: 30}, Keep: 100},
	{Code: Confirm, Stream: testID, Sender: 1, Counter: 2},
	{Code: Delete, Stream: testID},
}

// ST6: an operation survives its encoding, and none of its prefixes is valid.
func TestOpEncoding(t *testing.T) {
	for _, o := range sampleOps {
		b := o.Encode()
		if got, err := DecodeOp(b); err != nil || !same(got, o) || !IsOp(b) {
			t.Errorf("%+v became %+v, %v", o, got, err)
		}
		for n := range b {
			if _, err := DecodeOp(b[:n]); errs.KindOf(err) != errs.Invalid {
				t.Errorf("ST6: %d bytes of %+v yield %v", n, o, err)
			}
		}
	}
}

// ST6: FuzzApply applies arbitrary bytes to a populated stream, which must keep its invariants.
func FuzzApply(f *testing.F) {
	for _, o := range sampleOps {
		f.Add(o.Encode(), []byte{})
		f.Add(o.Encode(), []byte("data"))
	}
	f.Fuzz(func(t *testing.T, op, data []byte) {
		h := populated(t)
		h.apply(op, data)
		h.check(testID)
	})
}

func FuzzOp(f *testing.F) {
	for _, o := range sampleOps {
		f.Add(o.Encode())
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		Describe(b, 0)
		volatile, grows := IsVolatile(b), Grows(b)
		o, err := DecodeOp(b)
		if err != nil {
			return
		}
		if again, err := DecodeOp(o.Encode()); err != nil || !same(again, o) {
			t.Fatalf("%+v became %+v, %v", o, again, err)
		}
		if volatile != (o.Code == Append && o.Volatile) || o.Code == Append && !grows {
			t.Fatalf("%+v: IsVolatile is %v and Grows %v", o, volatile, grows)
		}
	})
}

// roundTrip checks that whatever read accepts survives being encoded again.
func roundTrip[T any](t *testing.T, b []byte, read func(*codec.Decoder) T, write func([]byte, *T) []byte) (T, bool) {
	d := codec.NewDecoder(b)
	v := read(&d)
	if !d.Done() {
		return v, false
	}
	d = codec.NewDecoder(write(nil, &v))
	if again := read(&d); !d.Done() || !same(again, v) {
		t.Fatalf("%+v became %+v", v, again)
	}
	return v, true
}

// FuzzReplies fuzzes the decoders of entries, their messages, states and results.
func FuzzReplies(f *testing.F) {
	h := populated(f)
	state, _ := GetState(h.r(), testID)
	f.Add(AppendState(nil, &state))
	f.Add((&Result{Position: state.Head, Members: state.Members, More: true}).Encode())
	for _, e := range h.entries(testID, 0) {
		f.Add(AppendEntry(nil, &e))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		roundTrip(t, b, ReadState, AppendState)
		if e, ok := roundTrip(t, b, ReadEntry, AppendEntry); ok && !e.IsView() {
			last := e.Prev.Version
			for range e.Messages() {
				last++
			}
			if last != e.Version {
				t.Fatalf("ST1: the messages of %+v end at version %d", e, last)
			}
		}
		if r, err := DecodeResult(b); err == nil {
			if again, err := DecodeResult(r.Encode()); err != nil || !same(again, r) {
				t.Fatalf("%+v became %+v, %v", r, again, err)
			}
		}
	})
}

// FuzzRows replaces the value of one row. Neither readers nor operations may panic.
func FuzzRows(f *testing.F) {
	populated(f).r().Scan(nil, nil, func(key, value []byte) bool {
		f.Add(append([]byte{}, key...), append([]byte{}, value...))
		return true
	})
	f.Fuzz(func(t *testing.T, key, value []byte) {
		if ref, ok := Reference(key, value); ok {
			Relocate(value, ref)
		}
		h := populated(t)
		if _, ok := h.r().Get(key); !ok {
			return
		}
		tx := h.x.Begin()
		tx.Writer(1, h.now).PutUnversioned(key, value)
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
		_, _ = GetState(h.r(), testID)
		ScanEntries(h.r(), testID, 0, func(Entry, DataRef) bool { return true })
		for _, o := range sampleOps {
			h.apply(o.Encode(), []byte(map[Code]string{Append: "data", Section: "data"}[o.Code]))
		}
	})
}
