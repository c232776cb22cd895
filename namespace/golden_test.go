package namespace

import (
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/tests/golden"
)

// TestOpsRoundTrip checks that ops has every opcode. Package fixtures records results and rows.
func TestGoldenOperations(t *testing.T) {
	golden.Check(t, "namespace-operations", ops, Op.Encode, Decode)
	golden.Check(t, "namespace-authors", []ids.Author{{Node: 1, UID: 2, Process: 3}},
		func(a ids.Author) []byte { return WithAuthor(Unlink{Parent: 4, Name: "name"}.Encode(), a) },
		func(b []byte) (ids.Author, error) { return AuthorOf(b), nil })
}
