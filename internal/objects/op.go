package objects

import (
	"encoding/binary"

	"dfs/internal/codec"
	"dfs/internal/errs"
	"dfs/internal/ids"
)

// Bounds on the work of one operation, so that none holds up the others for long.
const (
	MaxBatch  = 4096 // inodes in one Drop, Touch, Closed or Charge, parts of a WriteMany
	MaxPieces = 4096 // extents that one Clone makes; it copies less if there are more
	MaxPurge  = 1024 // extents that one Purge or Drop deletes
	MaxCarve  = 1024 // extents that one Truncate, PunchHole, ZeroRange or Clone deletes; it gets less far if there are more
	// inlineDelete is how many extents of a file Truncate to nothing and Drop delete at once; of more
	// they make garbage for Purge.
	inlineDelete = 64
)

// code is the first byte of an encoded operation. The numbers are in logs: only append.
type code byte

const (
	codeWrite     code = 1
	codeAppend    code = 2
	codeTruncate  code = 3
	codeSetTimes  code = 4
	codeDrop      code = 5
	codePunchHole code = 6
	codeZeroRange code = 7
	codeAllocate  code = 8
	codeClone     code = 9
	codePurge     code = 10
	codeTouch     code = 11
	codeClosed    code = 12
	codeCharge    code = 13
	codeWriteMany code = 14

	begins  code = 0x80 // set by Begin
	counted code = 0x40 // a quota is the last field
)

// Begin marks an encoded operation as the first of a run of changes that somebody makes: the history of the file has a
// version for each (Attr.First). It returns op.
func Begin(op []byte) []byte {
	op[0] |= byte(begins)
	return op
}

// Begins reports whether an encoded operation was marked by Begin.
func Begins(op []byte) bool { return len(op) > 0 && code(op[0])&begins != 0 }

// Optional reports whether an encoded operation without data can be refused on a full disk without
// keeping anyone from freeing space.
func Optional(encoded []byte) bool {
	op, _ := Decode(encoded)
	switch op := op.(type) {
	case SetTimes, Touch, Allocate, Clone, PunchHole, ZeroRange:
		return true
	case Truncate:
		return op.Size > 0
	}
	return false
}

// Writes returns the file whose contents an operation changes, or 0.
func Writes(op Op) ids.Ino {
	switch op := op.(type) {
	case Write:
		return op.Ino
	case WriteMany:
		return op.Ino
	case Allocate:
		return op.Ino
	case Append:
		return op.Ino
	case Truncate:
		return op.Ino
	case PunchHole:
		return op.Ino
	case ZeroRange:
		return op.Ino
	case Clone:
		return op.Dst
	}
	return 0
}

// count adds the quota that an operation names, if any.
func count(op []byte, q ids.Quota) []byte {
	if q == 0 {
		return op
	}
	op[0] |= byte(counted)
	return binary.AppendUvarint(op, uint64(q))
}

// Op is one operation on file contents. Encode gives the bytes that Apply and Decode take.
type Op interface {
	Encode() []byte
	apply(c *change) (errs.Kind, []byte)
}

// Write puts the record's data into a file. Without data it changes nothing. Result: none.
type Write struct {
	Ino   ids.Ino
	Off   int64
	Quota ids.Quota // that the bytes count for if the file has none yet
}

// WriteMany is several Writes to a file, one after the other. The record's data is theirs in a row, and no more. Result: none.
type WriteMany struct {
	Ino   ids.Ino
	Parts []Part
	Quota ids.Quota // as in Write
}

// Part is a range of a file.
type Part struct{ Off, Len int64 }

// Append puts the record's data at the end of a file. Result: DecodeOffset, where that was.
type Append struct {
	Ino   ids.Ino
	Quota ids.Quota // as in Write
}

// Truncate sets the size of a file, but takes no more than MaxCarve extents from its end. Result: DecodeOffset, the size now;
// if that is not the one asked for, more calls are needed.
type Truncate struct {
	Ino  ids.Ino
	Size int64
}

// TimeKind says what becomes of a time.
type TimeKind uint8

// What SetTimes may do to a time.
const (
	TimeOmit TimeKind = 0 // nothing
	TimeNow  TimeKind = 1 // it becomes the operation's timestamp
	TimeAt   TimeKind = 2 // it becomes the one given
)

// Time is what SetTimes does to one time.
type Time struct {
	Kind TimeKind
	At   int64 // nanoseconds since the unix epoch, for TimeAt
}

// SetTimes sets times of a file, and its ctime unless KeepCtime says otherwise. Result: none.
type SetTimes struct {
	Ino          ids.Ino
	Atime, Mtime Time
	KeepCtime    bool
}

// Touch notes when files were read: their atimes move, where nobody has set them since, and nothing else does. An atime
// that was never set is the inode's, and not touched here. Result: none.
type Touch struct{ Files []Access }

// Access is the reading of a file.
type Access struct {
	Ino     ids.Ino
	Was, At int64 // its atime before, and when it was read
}

// stands says whether an access still counts for a file that has these times now: either its atime is what it was, or
// nothing was changed after the access, so nobody has set it.
func (a Access) stands(atime, ctime int64) bool {
	return atime == a.Was || atime < a.At && ctime < a.At
}

// Closed says that runs of changes to files are over. It changes nothing, and is for those who read the log; so the files may be
// of any shard. Result: none.
type Closed struct{ Inos []ids.Ino }

// Drop deletes files that the namespace does not know any more. Result: none.
type Drop struct{ Inos []ids.Ino }

// PunchHole makes a range read as zeros and frees what it held; the size stays. It ends after MaxCarve extents. Result:
// DecodeLength, how much of the range is done.
type PunchHole struct {
	Ino      ids.Ino
	Off, Len int64
}

// ZeroRange makes a range read as zeros; the file grows to hold it unless KeepSize. End and result are as with PunchHole.
type ZeroRange struct {
	Ino      ids.Ino
	Off, Len int64
	KeepSize bool
}

// Allocate makes a file large enough to hold a range, unless KeepSize; it takes no room. Result: DecodeLength, all of it.
type Allocate struct {
	Ino      ids.Ino
	Off, Len int64
	KeepSize bool
}

// Clone makes a range of Dst the same as one of Src, sharing the bytes in the log. It ends at the end
// of Src, after MaxPieces extents, and where MaxCarve extents of Dst had to go. Ranges of one file must not overlap. Result:
// DecodeLength, how many bytes were copied.
type Clone struct {
	Src    ids.Ino
	SrcOff int64
	Dst    ids.Ino
	DstOff int64
	Len    int64
	Quota  ids.Quota // as in Write, for Dst
}

// Charge has the bytes of files count for another quota. Files without bytes are passed over: the next write says what they
// count for. Result: none.
type Charge struct {
	Quota ids.Quota // 0 for none
	Inos  []ids.Ino
}

// Purge deletes extents that Truncate and Drop left as garbage, at most MaxPurge. Result:
// DecodeMore, whether there is more.
type Purge struct{}

// Encode returns the operation's bytes.
func (o Write) Encode() []byte {
	return count(codec.AppendUvarints([]byte{byte(codeWrite)}, uint64(o.Ino), uint64(o.Off)), o.Quota)
}

// Encode returns the operation's bytes.
func (o WriteMany) Encode() []byte {
	b := codec.AppendUvarints(make([]byte, 0, 16+8*len(o.Parts)), uint64(codeWriteMany), uint64(o.Ino), uint64(len(o.Parts)))
	for _, p := range o.Parts {
		b = codec.AppendUvarints(b, uint64(p.Off), uint64(p.Len))
	}
	return count(b, o.Quota)
}

// Encode returns the operation's bytes.
func (o Append) Encode() []byte {
	return count(codec.AppendUvarints([]byte{byte(codeAppend)}, uint64(o.Ino)), o.Quota)
}

// Encode returns the operation's bytes.
func (o Truncate) Encode() []byte {
	return codec.AppendUvarints([]byte{byte(codeTruncate)}, uint64(o.Ino), uint64(o.Size))
}

// Encode returns the operation's bytes.
func (o SetTimes) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(codeSetTimes)}, uint64(o.Ino))
	for _, t := range [...]Time{o.Atime, o.Mtime} {
		b = binary.AppendVarint(append(b, byte(t.Kind)), t.At)
	}
	return codec.AppendBool(b, o.KeepCtime)
}

// Encode returns the operation's bytes.
func (o Touch) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(codeTouch)}, uint64(len(o.Files)))
	for _, a := range o.Files {
		b = binary.AppendVarint(binary.AppendUvarint(b, uint64(a.Ino)), a.Was)
		b = binary.AppendVarint(b, a.At-a.Was)
	}
	return b
}

func encodeInos(c code, inos []ids.Ino) []byte {
	return codec.AppendList([]byte{byte(c)}, inos)
}

// Encode returns the operation's bytes.
func (o Drop) Encode() []byte { return encodeInos(codeDrop, o.Inos) }

// Encode returns the operation's bytes.
func (o Closed) Encode() []byte { return encodeInos(codeClosed, o.Inos) }

func encodeRange(c code, ino ids.Ino, off, length int64) []byte {
	return codec.AppendUvarints([]byte{byte(c)}, uint64(ino), uint64(off), uint64(length))
}

// Encode returns the operation's bytes.
func (o PunchHole) Encode() []byte { return encodeRange(codePunchHole, o.Ino, o.Off, o.Len) }

// Encode returns the operation's bytes.
func (o ZeroRange) Encode() []byte {
	return codec.AppendBool(encodeRange(codeZeroRange, o.Ino, o.Off, o.Len), o.KeepSize)
}

// Encode returns the operation's bytes.
func (o Allocate) Encode() []byte {
	return codec.AppendBool(encodeRange(codeAllocate, o.Ino, o.Off, o.Len), o.KeepSize)
}

// Encode returns the operation's bytes.
func (o Clone) Encode() []byte {
	return count(codec.AppendUvarints([]byte{byte(codeClone)}, uint64(o.Src), uint64(o.SrcOff),
		uint64(o.Dst), uint64(o.DstOff), uint64(o.Len)), o.Quota)
}

// Encode returns the operation's bytes.
func (o Purge) Encode() []byte { return []byte{byte(codePurge)} }

// Encode returns the operation's bytes.
func (o Charge) Encode() []byte {
	return codec.AppendList(codec.AppendUvarints([]byte{byte(codeCharge)}, uint64(o.Quota)), o.Inos)
}
