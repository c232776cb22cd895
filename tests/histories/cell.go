package histories

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// cellSize is the unit of all offsets and lengths, in bytes.
const cellSize = 64

// A cell is the number of cellSize bytes that one write has made. 0 is a hole.
type cell uint32

// A cell begins with a label: the magic, its number, and 8 bytes that depend on its number.
const (
	magic     = "cell"
	labelSize = 16
)

func (c cell) noise() *rand.PCG { return rand.NewPCG(uint64(c), 0xce11) }

// appendTo appends the bytes of a cell to b. One in four runs of cells does not compress.
func (c cell) appendTo(b []byte) []byte {
	end := len(b) + cellSize
	if c != 0 {
		noise := c.noise()
		b = binary.BigEndian.AppendUint32(append(b, magic...), uint32(c))
		b = binary.BigEndian.AppendUint64(b, noise.Uint64())
		for c/512%4 == 3 && len(b) < end {
			b = binary.BigEndian.AppendUint64(b, noise.Uint64())
		}
	}
	return append(b, make([]byte, end-len(b))...)
}

// labelAt returns the cell whose label is at the start of b, or 0.
func labelAt(b []byte) cell {
	if len(b) < labelSize || string(b[:len(magic)]) != magic {
		return 0
	}
	c := cell(binary.BigEndian.Uint32(b[len(magic):]))
	if binary.BigEndian.Uint64(b[len(magic)+4:]) != c.noise().Uint64() {
		return 0
	}
	return c
}

// findCells calls fn for each label in b, at any offset.
func findCells(b []byte, fn func(cell)) {
	for {
		i := bytes.Index(b, []byte(magic))
		if i < 0 {
			return
		}
		if c := labelAt(b[i:]); c != 0 {
			fn(c)
		}
		b = b[i+1:]
	}
}

// A piece is a cell at one place in one file. A copy of a piece is another piece, because the cluster may
// store it again. That holds for the copy of a hole too, which may be stored as zeros. Any other hole has
// no serial number.
type piece struct {
	cell   cell
	serial uint32
}

// contents are the pieces of a file. They never change once a moment has them.
type contents []piece

// parseContents returns the cells of a file, without serial numbers. ok is false if a byte is wrong.
func parseContents(data []byte) (c contents, ok bool) {
	var want []byte
	for part := range slices.Chunk(data, cellSize) {
		found := labelAt(part)
		want = found.appendTo(want[:0])
		if !bytes.Equal(part, want) {
			return c, false
		}
		c = append(c, piece{cell: found})
	}
	return c, true
}

func (c contents) bytes() []byte {
	b := make([]byte, 0, len(c)*cellSize)
	for _, p := range c {
		b = p.cell.appendTo(b)
	}
	return b
}

func (c contents) equal(other contents) bool {
	return slices.EqualFunc(c, other, func(a, b piece) bool { return a.cell == b.cell })
}

// resized returns a copy with a length in cells.
func (c contents) resized(length int) contents {
	out := make(contents, length)
	copy(out, c)
	return out
}

// with returns a copy that has part at an offset in cells.
func (c contents) with(off int, part contents) contents {
	out := c.resized(max(len(c), off+len(part)))
	copy(out[off:], part)
	return out
}

// runs returns the maximal runs of consecutive cells, and of holes.
func (c contents) runs() (runs []contents) {
	from := 0
	for i, p := range c {
		if i+1 == len(c) || c[i+1].cell != p.cell+min(p.cell, 1) {
			runs = append(runs, c[from:i+1])
			from = i + 1
		}
	}
	return runs
}

func (c contents) String() string {
	var parts []string
	for _, run := range c.runs() {
		if run[0].cell == 0 {
			parts = append(parts, fmt.Sprintf("%d holes", len(run)))
		} else {
			parts = append(parts, fmt.Sprintf("%d-%d", run[0].cell, run[len(run)-1].cell))
		}
	}
	return fmt.Sprintf("[%.300s]", strings.Join(parts, ", "))
}
