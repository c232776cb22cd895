package contents

import (
	"encoding/binary"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A trailer is what follows the fields of an encoded operation.
type trailer struct {
	author   ids.Author // see WithAuthor
	returned int64      // see WithReturned
}

// Since implements dataformat.Versioned.
func (t trailer) Since() dataformat.Format {
	if t.returned != 0 {
		return dataformat.Conditions
	}
	return 0
}

// trailer decodes the end of an operation that has an author.
func (d *decoder) trailer(op Op) trailer {
	t := trailer{author: d.author()}
	switch op.(type) {
	case Write, WriteMany, Append:
		if d.Len() > 0 {
			t.returned = d.size()
			d.Require(t.returned != 0)
		}
	}
	return t
}

// WithReturned appends the time at which write(2) has returned to an encoded Write, WriteMany or
// Append, and may modify op in place. If several calls have merged, the time is that of the first.
// WithReturned must follow WithAuthor. It leaves op as it is if the time is 0 or op has no author.
//
// Apply records the time in Attr.Returned, and only in the version that the write makes. A gateway
// pushes the rows of an operation to each client that can decode the operation. If a later Touch kept
// the time, a client of an older format would get a row that it cannot decode.
func WithReturned(op []byte, t hlc.Timestamp) []byte {
	if t <= 0 || code(op[0])&flagAuthor == 0 {
		return op
	}
	return binary.AppendUvarint(op, uint64(t))
}

// EncodeLike encodes op with what Begin, WithAuthor and WithReturned have added to original, an
// encoded operation of the same type.
func EncodeLike(op Op, original []byte) []byte {
	_, t, _ := decode(original)
	encoded := WithReturned(WithAuthor(op.Encode(), t.author), hlc.Timestamp(t.returned))
	if Begins(original) {
		return Begin(encoded)
	}
	return encoded
}

// WithAuthor appends an author to an encoded operation, and may modify op in place. Apply records
// it in Attr.Author. It leaves op as it is if the author is zero or TakesAuthor is false.
func WithAuthor(op []byte, a ids.Author) []byte {
	if a.Node == 0 || !TakesAuthor(op) {
		return op
	}
	op[0] |= byte(flagAuthor)
	return a.Append(op)
}

// TakesAuthor reports whether an encoded operation changes one file and has no author yet.
func TakesAuthor(op []byte) bool {
	if len(op) == 0 {
		return false
	}
	switch code(op[0]) &^ (flagBegin | flagQuota) {
	case codeWrite, codeWriteMany, codeAppend, codeTruncate, codeSetTimes, codePunchHole, codeZeroRange, codeAllocate,
		codeClone, codeCloneFrom, codeTruncateStep, codeFill, codeBufferedWrite, codeBufferedWriteMany, codeClosingWrite,
		codeAttach, codeCloneChunks:
		return true
	}
	return false
}

// AuthorOf returns the author of an encoded operation, which is zero if it has none or is malformed.
func AuthorOf(op []byte) ids.Author {
	_, t, _ := decode(op)
	return t.author
}

func (d *decoder) author() ids.Author {
	a := ids.Author{Node: ids.NodeID(d.Uint32()), UID: d.Uint32()}
	d.Require(a.Node != 0)
	return a
}
