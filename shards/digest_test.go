package shards

import (
	"encoding/binary"
	"errors"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
)

// Data format 13 stored the position in the local log even for a stream's entry without data.
func TestDigestIgnoresPositionOfEmptyData(t *testing.T) {
	digest := func(lsn uint64, rest string) uint64 {
		x := index.New(index.NewMem(), index.Config{})
		tx := x.Begin()
		value := append(binary.LittleEndian.AppendUint64(nil, lsn), make([]byte, 8)...) // no offset and no length
		tx.Writer(1, 1).Put([]byte("t\x01s\x00\x00e12345678"), append(value, rest...))
		committed := tx.Commit()
		h := newStateHasher(fsmachine.Machine{}, x)
		for h.step() {
		}
		if err := errors.Join(committed, h.snapshot.Close()); err != nil {
			t.Fatal(err)
		}
		return h.hash.Sum64()
	}
	if want := digest(0, "entry"); digest(4096, "entry") != want || digest(0, "other") == want {
		t.Error("the digest must depend on the entry, and not on its position")
	}
}
