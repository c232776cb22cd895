package compare

import (
	"fmt"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
	"dfs/tests/golden"
)

// withoutData is a machine whose rows refer to no data.
type withoutData struct{ statemachine.Movable }

func (withoutData) Reference(ids.Subgroup, []byte, []byte) (statemachine.DataRef, bool) {
	return statemachine.DataRef{}, false
}

// Replicas of different releases compare their digests, and would take another hash for a divergence.
func TestGoldenDigest(t *testing.T) {
	golden.Check(t, "compare-digest", []string{"value"}, func(value string) []byte {
		x := index.New(index.NewMem(), index.Config{})
		defer x.Close()
		tx := x.Begin()
		tx.Writer(1, 2).Put([]byte("key"), []byte(value))
		tx.Writer(3, 4).PutUnversioned([]byte("other"), []byte(value))
		if err := tx.Commit(); err != nil {
			t.Fatal(err)
		}
		h := newStateHasher(withoutData{}, x)
		defer h.snapshot.Close()
		for h.step() {
		}
		return fmt.Append(nil, h.hash.Sum64())
	}, nil)
}
