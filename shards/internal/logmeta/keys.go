package logmeta

import (
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// The meta keys. Integers are little-endian in values and big-endian in keys.
const (
	KeyApplied = "applied"  // next LSN u64, timestamp of the first operation u64
	KeyOrigins = "origins"  // node u32, for each node that has an OriginKey
	keyOrigin  = "origin."  // + node u32: incarnation u64, counter u64
	KeyOrder   = "order"    // last version u64, its timestamp u64, durable time u64
	KeyHash    = "hash"     // running hash u64 of the log up to the last version
	keyHashAt  = "hash."    // + version u64 that precedes a segment: running hash u64 up to it
	keyBegan   = "began."   // + view u64: timestamp u64 of its first operation
	keyEnded   = "ended."   // + view u64: version u64 and timestamp u64 of its last one, once a later view has one
	KeyMissing = "lacks"    // LSN u64, version u64 from which records may lack their data
	KeyErased  = "erased"   // label of the last erasure
	keyCopy    = "copy."    // + LSN u64 of a metadata-only record: LSN u64 of its copy
	keySampled = "sampled." // + segment u64: bytes u64 at its start that do not compress well
)

// OriginKey returns the key under which a node's last applied operation is stored.
func OriginKey(node ids.NodeID) string {
	return keyOrigin + string(binary.BigEndian.AppendUint32(nil, uint32(node)))
}

func sampledKey(segment uint64) string {
	return keySampled + string(binary.BigEndian.AppendUint64(nil, segment))
}

// SetSampled records that so many bytes at the start of a log segment do not compress well.
func SetSampled(tx *index.Tx, segment uint64, bytes int64) {
	Set(tx, sampledKey(segment), uint64(bytes))
}

// Sampled returns what SetSampled has recorded, or 0.
func Sampled(x *index.Index, segment uint64) (bytes int64) {
	if w := Get(x, sampledKey(segment), 1); w != nil {
		return int64(w[0])
	}
	return 0
}

// Set stores words under a meta key.
func Set(tx *index.Tx, key string, words ...uint64) {
	b := make([]byte, 0, 8*len(words))
	for _, w := range words {
		b = binary.LittleEndian.AppendUint64(b, w)
	}
	tx.SetMeta(key, b)
}

// Get returns the words under a meta key, or nil unless there are exactly count of them.
func Get(x *index.Index, key string, count int) (words []uint64) {
	if b, _ := x.Meta(key); len(b) == 8*count {
		for word := range slices.Chunk(b, 8) {
			words = append(words, binary.LittleEndian.Uint64(word))
		}
	}
	return words
}

// LastVersion returns the version of the last operation applied to x, or 0.
func LastVersion(x *index.Index) ids.Version {
	b, ok := x.Meta(KeyOrder)
	if !ok || len(b) < 8 {
		return 0
	}
	return ids.Version(binary.LittleEndian.Uint64(b))
}

// Commit commits tx. It reports a full disk as errs.IO so that callers do not retry: the records
// are already in the log, and the index accepts no more writes until a restart.
func Commit(tx *index.Tx) error {
	err := tx.Commit()
	if err == nil {
		return nil
	}
	kind := errs.KindOf(err)
	if kind == errs.NoSpace {
		kind = errs.IO
	}
	return errs.Wrap(kind, err, "committing to the index")
}
