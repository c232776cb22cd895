package contents

import (
	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Source is the state in which a Clone or a CopyChunks finds what it copies.
type Source struct {
	Shard ids.Subgroup  `cbor:"1,keyasint,omitempty"` // a data shard of the same group
	At    hlc.Timestamp `cbor:"2,keyasint,omitempty"` // a past timestamp, or 0 for the current state
	// Checked is a timestamp of the namespace as of which At was still retained. It may be 0 if the
	// group holds the namespace.
	Checked hlc.Timestamp `cbor:"3,keyasint,omitempty"`
}

// cloneFrom decodes a Clone that has a Source and, if withCopies is set, Copies.
func (d *decoder) cloneFrom(withCopies bool) Clone {
	o := Clone{Src: d.ino(), SrcOff: d.size(), Dst: d.ino(), DstOff: d.size(), Len: d.size()}
	o.From = Source{Shard: d.shard(), At: hlc.Timestamp(d.size()), Checked: hlc.Timestamp(d.size())}
	if withCopies {
		o.Copies = codec.List(d.Count(MaxCopies), d.chunkCopy)
		d.Require(len(o.Copies) > 0)
	}
	o.Quota = d.quota()
	return o
}

// SourceOf returns the Source of an encoded operation, and the file that the operation reads there. ok
// is false if the operation has no Source. SourceOf is cheap for operations that cannot have one.
func SourceOf(encoded []byte) (_ Source, src ids.Ino, ok bool) {
	if len(encoded) == 0 {
		return Source{}, 0, false
	}
	if c := code(encoded[0]) &^ (flagBegin | flagQuota | flagAuthor); c != codeCloneFrom && c != codeCloneChunks &&
		c != codeCopyChunks {
		return Source{}, 0, false
	}
	switch op, _ := Decode(encoded); op := op.(type) {
	case Clone:
		return op.From, op.Src, true
	case CopyChunks:
		return op.From, op.Src, op.From != Source{}
	}
	return Source{}, 0, false
}

// ApplyFrom is Apply for an operation with a Source, which Apply fails with errs.CrossDevice. source is
// the state that the Source names. It must be the same on all replicas (O1).
func ApplyFrom(
	f dataformat.Format, w index.Writer, now hlc.Timestamp, encoded []byte, source index.Reader,
) (errs.Kind, []byte) {
	c := newChange(f, w, now, DataRef{})
	c.source = source
	return c.apply(encoded)
}

// sourceOf returns the state that a Source names, or nil if the operation has not been given that state.
func (c *change) sourceOf(from Source) index.Reader {
	if from == (Source{}) {
		return c.w
	}
	return c.source
}
