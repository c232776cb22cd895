package contents

import (
	"reflect"
	"testing"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// An author changes nothing else about an operation, and a truncated one is rejected.
func TestWithAuthor(t *testing.T) {
	author := ids.Author{Node: ids.ClientID(3), UID: 1000}
	for _, op := range ops {
		want := author
		if !TakesAuthor(op.Encode()) {
			want = ids.Author{}
		}
		plain, _ := Decode(op.Encode())
		encoded := WithAuthor(op.Encode(), author)
		if got, err := Decode(encoded); err != nil || !reflect.DeepEqual(got, plain) || AuthorOf(encoded) != want {
			t.Errorf("%+v became %+v by %v: %v", op, got, AuthorOf(encoded), err)
		}
		if _, err := Decode(encoded[:len(encoded)-1]); err == nil && want == author {
			t.Errorf("%+v decodes with a truncated author", op)
		}
	}
}

// The time of a buffered write survives each rewriting of the operation, and reaches no reader of an older format.
func TestWithReturned(t *testing.T) {
	const ino, returned = 2, 7
	write := Write{Ino: ino, AloneUntil: 1}
	op := WithReturned(WithAuthor(Begin(write.Encode()), ids.Author{Node: 1}), returned)
	_, op = ReplaceAloneUntil(EncodeLike(write, op), 2)
	for _, op := range [][]byte{op, Attach(op, Attachment{ChunkRange: someRange})} {
		_, got, err := decode(op)
		if err != nil || got.returned != returned || !Begins(op) {
			t.Errorf("%x has %+v: %v", op, got, err)
		}
		if Validate(dataformat.Conditions-1, op) == nil || Validate(dataformat.Conditions, op) != nil {
			t.Errorf("%x belongs to the wrong formats", op)
		}
	}
	for _, next := range []Op{
		Touch{Files: []Access{{Ino: ino, OldAtime: 1, At: 9}}}, Charge{Quota: 3, Inos: []ids.Ino{ino}},
		SetTimes{Ino: ino, KeepCtime: true}, Append{Ino: ino},
	} {
		h := newHarness(t)
		h.must(SetTimes{Ino: ino, Atime: Time{Kind: TimeAt, At: 1}}, nil)
		kind, _ := h.apply(op, []byte("x"))
		a, _ := Stat(h.r(), ino)
		if kind != errs.OK || a.Returned != returned {
			t.Fatalf("%v, and the attributes are %+v", kind, a)
		}
		old, err := DecodeAttr(RowFor(dataformat.Conditions-1, AttrKey(ino), a.Encode()))
		a.Returned = 0
		if err != nil || old != a {
			t.Errorf("an older client gets %+v, want %+v: %v", old, a, err)
		}
		h.must(next, []byte("y"))
		if a, _ := Stat(h.r(), ino); a.Returned != 0 {
			t.Errorf("%T keeps the time, and an older client would get its row", next)
		}
	}
}
