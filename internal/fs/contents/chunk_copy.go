package contents

import (
	"slices"
	"sort"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
)

// A chunk belongs to one file, so a Clone cannot simply repeat a remote extent of its source. Somebody
// would then have to count the references to each range, across groups. Instead the copy gets chunks
// of its own, whose extents share the log data of the source's chunks:
//
//  1. OpenChunk makes a chunk of the copy in each shard that has chunks of the source.
//  2. CopyChunks fills that chunk, in place of WriteChunk.
//  3. Clone attaches the new ranges. Clone.Copies tells it which range stands for which.

// MaxCopies is the largest length of Clone.Copies. So many extents fit into one chunk.
const MaxCopies = MaxChunk / MaxExtent

// CopyChunks fills a range of a chunk with the concatenation of ranges of other chunks in the same
// shard, and shares their data in the log. It must go to To.Chunk.Shard. Result: none. Errors: those of
// WriteChunk, Lost if the source lacks bytes, and TooLarge for more than MaxPieces extents.
type CopyChunks struct {
	Src    ids.Ino      `cbor:"1,keyasint,omitempty"`
	Ranges []ChunkRange `cbor:"2,keyasint,omitempty"` // of Src; at most MaxRanges
	To     FileRange    `cbor:"3,keyasint,omitzero"`  // as long as all of Ranges
	From   Source       `cbor:"4,keyasint,omitzero"`  // zero for the current state
}

// Encode implements Op.
func (o CopyChunks) Encode() []byte { return encodeRare(codeCopyChunks, o) }

func (o CopyChunks) inRange() bool {
	shard := o.To.Chunk.Shard
	left := o.To.Len
	for _, r := range o.Ranges {
		if !r.valid() || r.Chunk.Shard != shard {
			return false
		}
		left -= r.Len
	}
	validSource := o.From == Source{} || o.From.Shard == shard && o.From.At > 0 && o.From.Checked >= 0
	return len(o.Ranges) <= MaxRanges && o.To.valid() && left == 0 && validSource
}

// Footprint implements Op.
func (o CopyChunks) Footprint() footprint.Set {
	return footprint.Set{Hidden: []ids.Ino{o.To.Ino}, Read: []ids.Ino{o.Src}}
}

// Since implements dataformat.Versioned.
func (CopyChunks) Since() dataformat.Format { return dataformat.Striping }

func (o CopyChunks) apply(c *change) (errs.Kind, []byte) {
	source := c.sourceOf(o.From)
	if source == nil {
		return errs.CrossDevice, nil
	}
	f := c.chunk(o.To.Ino, o.To.Chunk)
	kind := f.checkUnwritten(o.To.ChunkRange)
	var pieces []Piece
	for i := 0; i < len(o.Ranges) && kind == errs.OK; i++ {
		MapChunk(source, o.Src, o.Ranges[i], func(p Piece) bool {
			pieces = append(pieces, p)
			if p.Hole {
				kind = errs.Lost
			} else if len(pieces) > MaxPieces {
				kind = errs.TooLarge
			}
			return kind == errs.OK
		})
	}
	if kind != errs.OK {
		return kind, nil
	}
	c.beginDating()
	off := o.To.Off
	for _, p := range pieces {
		f.put(f.extentOf(p, off))
		off += p.Len
	}
	f.save()
	return errs.OK, nil
}

// A ChunkCopy says that a range of a chunk of a Clone's destination has the bytes of a range of a chunk
// of its source. Both ranges have the same length.
type ChunkCopy struct{ From, To ChunkRange }

func (d *decoder) chunkCopy() ChunkCopy {
	c := ChunkCopy{From: d.chunkRange(), To: d.chunkRange()}
	d.Require(c.From.Len == c.To.Len)
	return c
}

// Since implements dataformat.Versioned.
func (o Clone) Since() dataformat.Format {
	if len(o.Copies) > 0 {
		return dataformat.Striping
	}
	return 0
}

// translate changes a remote piece of the source to refer to its copy. It reports whether o.Copies has
// a copy that can still be attached.
func (o Clone) translate(c *change, p *Piece) bool {
	want := p.Remote()
	i := sort.Search(len(o.Copies), func(i int) bool { return o.Copies[i].From.Compare(want) > 0 }) - 1
	if i < 0 {
		return false
	}
	from := o.Copies[i].From
	to := o.Copies[i].To
	if from.Chunk != want.Chunk || from.Off > want.Off || from.End() < want.End() {
		return false
	}
	p.Chunk = to.Chunk
	p.Off += to.Off - from.Off
	return c.isAttachable(FileRange{o.Dst, p.Remote()}) && c.now <= int64(p.Chunk.Expires())
}

// areDisjoint reports whether no two remote pieces refer to the same byte of a chunk (O10).
func areDisjoint(pieces []Piece) bool {
	var ranges []ChunkRange
	for _, p := range pieces {
		if p.IsRemote() {
			ranges = append(ranges, p.Remote())
		}
	}
	slices.SortFunc(ranges, ChunkRange.Compare)
	for i := 1; i < len(ranges); i++ {
		if ranges[i].Chunk == ranges[i-1].Chunk && ranges[i].Off < ranges[i-1].End() {
			return false
		}
	}
	return true
}
