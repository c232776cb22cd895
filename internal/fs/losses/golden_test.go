package losses

import (
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/tests/golden"
)

// The next process of a mount reads the journal, and may be of another release.
func TestGoldenJournal(t *testing.T) {
	notes := []note{{Since: 1, Sessions: []uint32{2}, Inodes: []ids.Ino{3}, Everybody: true}}
	golden.Check(t, "losses-journal", notes,
		func(n note) []byte { return append(appendNote(appendRecord(nil, &state{Boot: "boot"}), n), 0, 0, 0, 0) },
		func(b []byte) (note, error) {
			_, left := decodeJournal(b, "boot")
			return left, nil
		})
}
