package compare

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
)

// digestRows is the number of rows that one piece of background work hashes.
const digestRows = 4096

// A stateHasher computes the digest of a snapshot of the index: a hash of every current row with the
// time of its last change. It leaves out what replicas may store differently. That is the history,
// which each one collects at its own pace, and the position of a row's data in the local log.
type stateHasher struct {
	machine  statemachine.Movable
	snapshot *index.Snapshot
	hash     *xxhash.Digest
	buf      []byte
}

func newStateHasher(m statemachine.Movable, x *index.Index) *stateHasher {
	return &stateHasher{machine: m, snapshot: x.Snapshot(), hash: xxhash.New()}
}

// step hashes some rows, and reports whether more remain.
func (h *stateHasher) step() (more bool) { return h.snapshot.Next(digestRows, h.add) }

func (h *stateHasher) add(sub ids.Subgroup, key []byte, since hlc.Timestamp, value []byte) {
	if ref, ok := h.machine.Reference(sub, key, value); ok {
		ref.LSN = 0
		value = h.machine.Relocate(sub, key, value, ref)
	}
	h.buf = binary.LittleEndian.AppendUint16(h.buf[:0], uint16(sub))
	h.buf = binary.LittleEndian.AppendUint64(h.buf, uint64(since))
	h.buf = codec.AppendBytes(codec.AppendBytes(h.buf, key), value)
	_, _ = h.hash.Write(h.buf) // cannot fail
}
