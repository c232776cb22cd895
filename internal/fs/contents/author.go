package contents

import "dfs/internal/leaf/ids"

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
	_, a, _ := decode(op)
	return a
}

func (d *decoder) author() ids.Author {
	a := ids.Author{Node: ids.NodeID(d.Uint32()), UID: d.Uint32()}
	d.Require(a.Node != 0)
	return a
}
