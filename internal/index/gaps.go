package index

import (
	"bytes"
	"sync"
)

// maxGaps bounds what is remembered; beyond it all is forgotten, and learned again as it is asked for.
const maxGaps = 1 << 16

// gaps remembers between which live keys there is none. What a file has at an offset is found by the last extent that
// begins before it, and files have far fewer extents than offsets: most of such questions need not reach the store.
type gaps struct {
	mu    sync.RWMutex
	ends  tree[[]byte] // by live key: no key between it and the end is live
	epoch uint64       // odd while a commit is under way
}

// now returns the epoch. What was read between two calls that return the same even one is of the same state.
func (g *gaps) now() uint64 {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.epoch
}

// before returns the last live key before key, if that is known.
func (g *gaps) before(key []byte) (last []byte, ok bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	last, end, ok := g.ends.lower(key)
	return last, ok && bytes.Compare(end, key) >= 0
}

// has says that key lies in a gap. A commit that makes it live may be under way.
func (g *gaps) has(key []byte) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	_, end, ok := g.ends.lower(key)
	return ok && bytes.Compare(end, key) > 0
}

// learn notes the gap from a live key to an end, as the store showed it after epoch was taken. It keeps both.
func (g *gaps) learn(epoch uint64, key, end []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if epoch%2 == 0 && epoch == g.epoch {
		g.set(key, end)
	}
}

func (g *gaps) set(key, end []byte) {
	if g.ends.count >= maxGaps {
		g.ends = tree[[]byte]{}
	}
	g.ends.set(key, end)
}

// begin starts a commit: before the store shows a new key, it lies in no gap.
func (g *gaps) begin(over *tree[*pending]) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.epoch++
	if g.ends.count == 0 {
		return
	}
	over.each(func(key []byte, p *pending) {
		if p.row == nil || p.had {
			return
		}
		if last, end, ok := g.ends.lower(key); ok && bytes.Compare(end, key) > 0 {
			g.ends.set(last, key)
			g.set(key, end)
		}
	})
}

// end ends a commit: now that the store does not show the deleted keys any more, the gaps beside each become one.
func (g *gaps) end(over *tree[*pending]) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.epoch++
	if g.ends.count == 0 {
		return
	}
	over.each(func(key []byte, p *pending) {
		if p.row != nil || !p.had {
			return
		}
		beyond, known := g.ends.get(key)
		if !known {
			return
		}
		g.ends.delete(key)
		if last, end, ok := g.ends.lower(key); ok && bytes.Equal(end, key) {
			g.ends.set(last, beyond)
		}
	})
}
