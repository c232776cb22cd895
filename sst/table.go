package sst

import (
	"fmt"
	"slices"

	"dfs/internal/leaf/ids"
)

// Table is one member's copy of the shared state table of a view.
type Table struct {
	layout   Layout
	self     ids.Rank
	mem      []uint64 // all rows; the fabric writes those of peers
	own      []uint64 // this member's row in mem
	frozen   []bool   // by rank: snapshots no longer copy the row
	dirty    bool     // the local row must be pushed to all peers
	dirtyFor []bool   // by rank: the local row must be pushed to this peer
	buf      []uint64 // scratch row for validation
}

// New returns the table of member self, backed by mem. mem must be layout.Words() long, aligned to
// a cache line, and zero except for rows that peers have already pushed (S5). New panics if self or
// the length is wrong, or if the local row is not zero.
func New(layout Layout, self ids.Rank, mem []uint64) *Table {
	row := layout.RowWords()
	if layout.Members < 1 || self < 0 || int(self) >= layout.Members || len(mem) != layout.Words() {
		panic(fmt.Sprintf("sst: S5: member %d of %d in a table of %d words, want %d",
			self, layout.Members, len(mem), layout.Words()))
	}
	t := &Table{
		layout: layout, self: self, mem: mem, own: mem[int(self)*row : (int(self)+1)*row],
		frozen: make([]bool, layout.Members), dirtyFor: make([]bool, layout.Members), buf: make([]uint64, row),
	}
	for c, w := range t.own {
		if w != 0 {
			panic(fmt.Sprintf("sst: S5: word %d of the local row is %d in a new table", c, w))
		}
	}
	return t
}

// Layout returns the table's column layout.
func (t *Table) Layout() Layout { return t.layout }

// Self returns the rank of the local member.
func (t *Table) Self() ids.Rank { return t.self }

// Get returns a word of the local row.
func (t *Table) Get(c Column) uint64 { return t.own[c] }

// Set updates a word of the local row and marks the table dirty if it increased. It panics if the
// word would decrease (S2).
func (t *Table) Set(c Column, v uint64) {
	if t.SetQuiet(c, v) {
		t.dirty = true
	}
}

// SetQuiet is like Set but does not mark the table dirty, so the update piggybacks on the next
// push. It reports whether the word increased.
func (t *Table) SetQuiet(c Column, v uint64) bool {
	old := t.own[c]
	if v < old {
		panic(fmt.Sprintf("sst: S2: word %d of member %d would decrease from %d to %d", c, t.self, old, v))
	}
	if v == old {
		return false
	}
	store(&t.own[c], v)
	return true
}

// Touch marks the table dirty, which flushes earlier SetQuiet updates to all peers.
func (t *Table) Touch() { t.dirty = true }

// TouchFor is like Touch, but requests a push to member m only.
func (t *Table) TouchFor(m ids.Rank) { t.dirtyFor[m] = true }

// Dirty reports whether the local row must be pushed to at least one peer.
func (t *Table) Dirty() bool { return t.dirty || slices.Contains(t.dirtyFor, true) }

// DirtyForAll reports whether Set or Touch has requested a push to all peers.
func (t *Table) DirtyForAll() bool { return t.dirty }

// DirtyFor reports whether the local row must be pushed to member m.
func (t *Table) DirtyFor(m ids.Rank) bool { return t.dirty || t.dirtyFor[m] }

// Pushed clears the dirty state. Call it after writing Row to every peer for which DirtyFor is
// true.
func (t *Table) Pushed() {
	t.dirty = false
	clear(t.dirtyFor)
}

// Row returns the local row for pushing. The slice aliases the table's memory.
func (t *Table) Row() []uint64 { return t.own }

// RowOffset returns the byte offset of the local row in every member's copy of the table.
func (t *Table) RowOffset() int { return int(t.self) * len(t.own) * 8 }
