package namespace

import (
	"encoding/binary"

	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
)

// authorMark precedes the author at the end of an operation.
const authorMark = 0xa5

// WithAuthor appends an author (mount, user and process) to an encoded operation that has none.
// Apply records the author in every inode whose ctime the operation sets. The author also tells
// Apply whose leases to ignore: without an author, an operation conflicts even with the leases of
// its own mount.
//
// WithAuthor returns op unchanged if the operation changes no file, or if the author is zero.
func WithAuthor(op []byte, a ids.Author) []byte {
	if a.Node == 0 || !TakesAuthor(op) {
		return op
	}
	return appendAuthor(append(op[:len(op):len(op)], authorMark), a)
}

func appendAuthor(b []byte, a ids.Author) []byte {
	return binary.AppendUvarint(a.Append(b), uint64(a.Process))
}

// TakesAuthor reports whether an encoded operation is of a type that may have an author.
func TakesAuthor(op []byte) bool {
	switch opcode.Of(op) {
	case opcode.Create, opcode.Tmpfile, opcode.Link, opcode.Unlink, opcode.Rmdir, opcode.Rename,
		opcode.SetAttr, opcode.SetXattr, opcode.RemoveXattr, opcode.SetFlags:
		return true
	}
	return false
}

// AuthorOf returns the author of an encoded operation, which is zero if it has none or is malformed.
func AuthorOf(op []byte) ids.Author {
	_, a, _ := decode(op)
	return a
}

// atAuthor reports whether the next byte is authorMark.
func (d *decoder) atAuthor() bool {
	ahead := *d
	return d.Len() > 0 && ahead.Byte() == authorMark
}

func (d *decoder) author() ids.Author {
	a := ids.Author{Node: d.node(), UID: d.Uint32(), Process: d.Uint32()}
	d.Require(a.Node != 0)
	return a
}
