package contents

import (
	"slices"

	"dfs/internal/leaf/hlc"
)

// A mount returns from a buffered write before the shard has it. If the mount then hangs or is cut off,
// other mounts take its right to buffer away and go on. They may write the same bytes and sync them. The
// buffered write is older, so it must not replace those bytes when it finally arrives (O8).
//
// A buffered write therefore carries a timestamp up to which its mount was alone with the file. The shard
// accepts the write if no other mount has changed the file since, or if the order cannot matter, as
// when two ranks of a job fill separate ranges. An extent does not record its author, so in doubt the shard
// refuses: for bytes that the mount itself has written late, except in the last operation, and for bytes
// that Defragment has rewritten. A mount that turns out to be still alone repeats the write with a
// later timestamp.

// ReplaceAloneUntil returns the AloneUntil of an encoded Write or WriteMany, and a copy of the
// operation with t in its place.
func ReplaceAloneUntil(encoded []byte, t hlc.Timestamp) (old hlc.Timestamp, replaced []byte) {
	op, _ := Decode(encoded)
	switch op := op.(type) {
	case Write:
		old = op.AloneUntil
		op.AloneUntil = t
		replaced = EncodeLike(op, encoded)
	case WriteMany:
		old = op.AloneUntil
		op.AloneUntil = t
		replaced = EncodeLike(op, encoded)
	}
	return old, replaced
}

// isOvertaken reports whether a write to some ranges could undo a change that another mount has made after
// aloneUntil. It is false if aloneUntil is 0.
func (f *file) isOvertaken(aloneUntil hlc.Timestamp, parts ...Part) bool {
	since := int64(aloneUntil)
	if since == 0 || f.changedByOthers() <= since {
		return false
	}
	if f.Remapped > since {
		return true
	}
	return slices.ContainsFunc(parts, func(p Part) bool { return f.isWrittenAfter(since, p) })
}

// changedByOthers returns the time of the last change by a mount other than the operation's author.
func (f *file) changedByOthers() int64 {
	if f.Author.Node == f.c.author.Node {
		return f.OtherCtime
	}
	return f.Ctime
}

// isWrittenAfter reports whether a range has a byte that another mount may have written after a time.
func (f *file) isWrittenAfter(since int64, p Part) (found bool) {
	mapFile(f.c.w, f.ino, &f.Attr, p.Off, p.Len, func(piece Piece) bool {
		own := f.Author.Node == f.c.author.Node && piece.Origin.At == f.Ctime
		found = !piece.Hole && piece.Origin.At > since && !own
		return !found
	})
	return found
}
