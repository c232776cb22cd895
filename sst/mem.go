package sst

import "sync/atomic"

// load copies the row src, which the fabric may be writing concurrently, to dst in descending
// address order (S3). It reports whether the copy differs from prev.
func load(dst, src, prev []uint64) (changed bool) {
	for i := len(src) - 1; i >= 0; i-- {
		dst[i] = atomic.LoadUint64(&src[i])
		changed = changed || dst[i] != prev[i]
	}
	return changed
}

// store sets a word of the local row. There is only one writer; the store is atomic so that
// diagnostics can read the table concurrently.
func store(word *uint64, v uint64) { atomic.StoreUint64(word, v) }
