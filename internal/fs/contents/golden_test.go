package contents

import (
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/tests/golden"
)

// TestOpsRoundTrip checks that ops has every opcode. Package fixtures records results and rows.
func TestGoldenOperations(t *testing.T) {
	golden.Check(t, "contents-operations", ops, Op.Encode, Decode)
	golden.Check(t, "contents-requests", requests, Request.Encode, DecodeRequest)
	golden.Check(t, "contents-layouts", []Layout{someLayout}, func(l Layout) []byte { return l.encode() }, DecodeLayout)
	golden.Check(t, "contents-authors", []ids.Author{{Node: 1, UID: 2}},
		func(a ids.Author) []byte { return WithAuthor(Begin(Append{Ino: 3, Quota: 4}.Encode()), a) },
		func(b []byte) (ids.Author, error) { return AuthorOf(b), nil })
}
