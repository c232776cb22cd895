package verbs

import "encoding/binary"

// rowCache holds the words last written to one range of a remote region, so that unchanged words
// can be skipped. Most counters in an SST row do not change between writes, so typically only one
// or two of its three cache lines are sent.
type rowCache struct {
	off   int
	words []byte
	valid int // length in bytes of the prefix of words that has been posted
}

// rowCacheFor returns the cache for the range that o writes, or nil if o is not a WriteWords. One
// range per region is cached, and an overlapping Write invalidates it.
func (l *link) rowCacheFor(o *op, size int) *rowCache {
	r := l.rows[o.region]
	if o.kind != kindWords {
		if r != nil && o.off < r.off+len(r.words) && r.off < o.off+size {
			delete(l.rows, o.region)
		}
		return nil
	}
	if r == nil || r.off != o.off || len(r.words) != size {
		r = &rowCache{off: o.off, words: make([]byte, size)}
		l.rows[o.region] = r
	}
	return r
}

func (r *rowCache) unchanged(b []byte, at int) bool {
	return at+8 <= r.valid && binary.NativeEndian.Uint64(b[at:]) == binary.NativeEndian.Uint64(r.words[at:])
}

// skipUnchanged returns the offset of the first changed word of b at or after offset at, or len(b).
func (r *rowCache) skipUnchanged(b []byte, at int) int {
	for at < len(b) && r.unchanged(b, at) {
		at += 8
	}
	return at
}

// trimUnchanged returns the length of b[at:at+n] without its trailing unchanged words.
func (r *rowCache) trimUnchanged(b []byte, at, n int) int {
	for n > 8 && r.unchanged(b, at+n-8) {
		n -= 8
	}
	return n
}

// update records that b was posted at offset at.
func (r *rowCache) update(b []byte, at int) {
	copy(r.words[at:], b)
	r.valid = max(r.valid, at+len(b))
}
