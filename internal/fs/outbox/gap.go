package outbox

import "sync"

// A Gap is the range of a file that the lost writes of one handle have left unwritten. It reaches
// from the first lost byte to the last. The zero value is empty. A Gap is safe for concurrent use.
type Gap struct {
	mu       sync.Mutex
	from, to int64
}

// Range returns the offsets [from, to) of the gap, which are equal if the gap is empty.
func (g *Gap) Range() (from, to int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.from, g.to
}

// Add widens the gap to include the offsets [from, to).
func (g *Gap) Add(from, to int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.from < g.to {
		from = min(from, g.from)
		to = max(to, g.to)
	}
	g.from = from
	g.to = to
}

// Fill records that a program has replaced the offsets [from, to). The gap shrinks only from its start.
func (g *Gap) Fill(from, to int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if from <= g.from {
		g.from = min(max(g.from, to), g.to)
	}
}

// addWrites adds the writes of an entry that has failed.
func (g *Gap) addWrites(e *entry) {
	if e.write.Parts == nil {
		g.Add(e.write.Off, e.write.Off+int64(e.bytes))
	}
	for _, p := range e.write.Parts {
		g.Add(p.Off, p.Off+p.Len)
	}
}
