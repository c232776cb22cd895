package index

import (
	"bytes"
	"encoding/binary"
	"math"
	"sync"

	"dfs/internal/index/btree"
	"dfs/internal/leaf/ids"
)

// maxGaps bounds the number of recorded gaps. At the limit all are dropped and relearned on demand.
const maxGaps = 1 << 16

// gaps caches the empty ranges between adjacent live keys. A file read looks up the last extent
// that starts before its offset. Files have far fewer extents than offsets, so most lookups hit a
// known gap and avoid the store.
type gaps struct {
	mu   sync.RWMutex
	ends btree.Tree[[]byte] // live key -> end; no live key is strictly between them
	seq  uint64             // seqlock counter; odd during a commit
}

// gapReach is how far Last looks beyond a key that ends with a 64-bit number, such as a file offset,
// to find the end of a gap. Without a limit it would step over any number of deleted rows.
const gapReach = 1 << 20

// gapLimit returns the live key up to which Last looks for the end of the gap at hi.
func gapLimit(sub ids.Subgroup, hi []byte) []byte {
	if at := len(hi) - 8; at >= prefixLen {
		if n := binary.BigEndian.Uint64(hi[at:]); n <= math.MaxUint64-gapReach {
			return binary.BigEndian.AppendUint64(hi[:at:at], n+gapReach)
		}
	}
	return tableEnd(tableLive, sub)
}

// loadSeq returns the counter. Reads between two calls that return the same even value see one
// state.
func (g *gaps) loadSeq() uint64 {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.seq
}

// before returns the last live key before key, if that is known.
func (g *gaps) before(key []byte) (last []byte, ok bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	last, end, ok := g.ends.Lower(key)
	return last, ok && bytes.Compare(end, key) >= 0
}

// has reports whether key is in a known gap. A commit that creates it may be in progress.
func (g *gaps) has(key []byte) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	_, end, ok := g.ends.Lower(key)
	return ok && bytes.Compare(end, key) > 0
}

// learn records the gap from a live key to end, which the caller read from the store after loading
// seq. It does nothing if a commit intervened. It retains both slices.
func (g *gaps) learn(seq uint64, key, end []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if seq%2 == 0 && seq == g.seq {
		g.set(key, end)
	}
}

func (g *gaps) set(key, end []byte) {
	if g.ends.Len() >= maxGaps {
		g.ends = btree.Tree[[]byte]{}
	}
	g.ends.Set(key, end)
}

// beginCommit splits the gaps at the transaction's new keys, before they appear in the store.
func (g *gaps) beginCommit(overlay *btree.Tree[*pending]) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.seq++
	if g.ends.Len() == 0 {
		return
	}
	overlay.Each(func(key []byte, p *pending) {
		if p.row == nil || p.inStore {
			return
		}
		if last, end, ok := g.ends.Lower(key); ok && bytes.Compare(end, key) > 0 {
			g.ends.Set(last, key)
			g.set(key, end)
		}
	})
}

// endCommit merges the gaps on both sides of each key that the commit removed from the store.
func (g *gaps) endCommit(overlay *btree.Tree[*pending]) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.seq++
	if g.ends.Len() == 0 {
		return
	}
	overlay.Each(func(key []byte, p *pending) {
		if p.row != nil || !p.inStore {
			return
		}
		beyond, known := g.ends.Get(key)
		if !known {
			return
		}
		g.ends.Delete(key)
		if last, end, ok := g.ends.Lower(key); ok && bytes.Equal(end, key) {
			g.ends.Set(last, beyond)
		}
	})
}
