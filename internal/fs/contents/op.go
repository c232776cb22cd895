package contents

import (
	"encoding/binary"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tagged"
)

// Limits on the work of one operation, so that none stalls the others for long.
const (
	MaxBatch  = 4096 // inodes in one Unlinked, Drop, Touch, Closed, Charge or MarkLost, parts of a WriteMany
	MaxPieces = 4096 // extents created by one Clone
	MaxPrune  = 1024 // extents deleted by one Prune or Drop
	MaxUnmap  = 1024 // extents deleted by one Truncate, PunchHole, ZeroRange, Clone or Defragment
	// StepLimit is the Limit for a Truncate or Prune that is repeated until it is done. Other callers
	// wait for one step in each of their rounds, which takes about 2 ms.
	StepLimit = 128
	// maxInlineDelete is the largest number of a file's extents that Drop or a Truncate to zero
	// deletes immediately. Files with more are left to Prune.
	maxInlineDelete = 64
)

// code is the opcode, the first byte of an encoded operation. The values are stored in logs and
// must never change. With all flags set, 30 and 31 would be the first bytes of other packages, so only
// operations that take no flags can have them.
type code byte

const (
	codeWrite      code = 1
	codeAppend     code = 2
	codeTruncate   code = 3
	codeSetTimes   code = 4
	codeDrop       code = 5
	codePunchHole  code = 6
	codeZeroRange  code = 7
	codeAllocate   code = 8
	codeClone      code = 9
	codePrune      code = 10
	codeTouch      code = 11
	codeClosed     code = 12
	codeCharge     code = 13
	codeWriteMany  code = 14
	codeDefragment code = 15
	codeCloneFrom  code = 16 // Clone with a Source
	codeMarkLost   code = 17
	codeFill       code = 18

	codeBufferedWrite     code = 19 // Write with AloneUntil
	codeBufferedWriteMany code = 20 // WriteMany with AloneUntil
	codeClosingWrite      code = 21 // Write with AloneUntil and Closes

	codeAttach       code = 22 // an Attachment, and then the opcode and the fields of a write
	codeOpenChunk    code = 23
	codeTruncateStep code = 24 // Truncate with a Limit
	codeWriteChunk   code = 25
	codePunchChunks  code = 26
	codeForgetRanges code = 27
	codeCopyChunks   code = 28
	codeCloneChunks  code = 29 // Clone with a Source and Copies
	codeUnlinked     code = 30

	flagBegin  code = 0x80 // set by Begin
	flagQuota  code = 0x40 // the operation ends with a quota
	flagAuthor code = 0x20 // an author follows everything else
)

// Begin marks an encoded operation, in place, as the first of a run of writes: a series of changes
// by one writer that the file's history lists as one version (see Attr.First). It returns op.
func Begin(op []byte) []byte {
	op[0] |= byte(flagBegin)
	return op
}

// Begins reports whether an encoded operation was marked by Begin.
func Begins(op []byte) bool { return len(op) > 0 && code(op[0])&flagBegin != 0 }

// Optional reports whether an encoded operation without data can be refused on a full disk without
// keeping anyone from freeing space.
func Optional(encoded []byte) bool {
	op, _ := Decode(encoded)
	switch op := op.(type) {
	case SetTimes, Touch, Allocate, Clone, PunchHole, ZeroRange, Fill, OpenChunk, CopyChunks:
		return true
	case Truncate:
		return op.Size > 0
	}
	return AttachmentOf(op).Len > 0
}

// appendQuota adds the optional quota field to an encoded operation, unless q is 0.
func appendQuota(op []byte, q ids.Quota) []byte {
	if q == 0 {
		return op
	}
	op[0] |= byte(flagQuota)
	return binary.AppendUvarint(op, uint64(q))
}

// Op is an operation on file contents. Encode returns the input for Apply and Decode. Offsets and
// lengths are in bytes.
type Op interface {
	Encode() []byte
	// Footprint returns what the operation may read and change.
	Footprint() footprint.Set
	apply(c *change) (errs.Kind, []byte)
}

// Write writes the log record's data at offset Off. An empty write changes nothing. Result: see Grew.
type Write struct {
	Ino   ids.Ino
	Off   int64
	Quota ids.Quota // quota to charge if the file has no data yet

	// AloneUntil is set if write(2) may return before the operation is applied. The operation then fails with
	// errs.Stale if it could undo a change that another mount has made after that time (O8).
	AloneUntil hlc.Timestamp
	// Closes says that the writer has closed the file, so that no Closed follows. It requires AloneUntil.
	Closes bool

	Attached Attachment // zero if the log record has the data
}

// WriteMany applies several writes to one file, in order. The log record's data must be exactly the
// concatenation of the parts. Result: see Grew.
type WriteMany struct {
	Ino   ids.Ino
	Parts []Part
	Quota ids.Quota // as in Write

	AloneUntil hlc.Timestamp // as in Write
	Attached   Attachment    // as in Write
}

// Part is a range of a file.
type Part struct{ Off, Len int64 }

// Append writes the log record's data at the end of a file. Result: the offset written at; see
// DecodeOffset.
type Append struct {
	Ino      ids.Ino
	Quota    ids.Quota  // as in Write
	Attached Attachment // as in Write
}

// Truncate sets a file's size, deleting a limited number of extents from its end. Result: the new
// size; see DecodeOffset. The caller must repeat the operation until the result equals Size.
type Truncate struct {
	Ino   ids.Ino
	Size  int64
	Limit int // extents to delete, at most MaxUnmap; 0 for MaxUnmap
}

// TimeKind selects how SetTimes updates a time, as in utimensat(2).
type TimeKind uint8

// The kinds of update.
const (
	TimeOmit TimeKind = 0 // leave unchanged
	TimeNow  TimeKind = 1 // set to the operation's timestamp
	TimeAt   TimeKind = 2 // set to Time.At
)

// Time is an update of the atime or mtime.
type Time struct {
	Kind TimeKind
	At   int64 // nanoseconds since the Unix epoch, for TimeAt
}

// Apply updates a time. It returns bit if it has set it, and otherwise 0.
func (t Time) Apply(field *int64, now int64, bit TimeMask) TimeMask {
	switch t.Kind {
	case TimeNow:
		*field = now
	case TimeAt:
		*field = t.At
	default:
		return 0
	}
	return bit
}

// SetTimes updates a file's atime and mtime, and its ctime unless KeepCtime is set. Result: none.
type SetTimes struct {
	Ino          ids.Ino
	Atime, Mtime Time
	KeepCtime    bool
}

// Touch records reads by updating atimes and nothing else. It skips files whose atime was set after
// the read, and files whose atime was never set and so still comes from the inode. Result: none.
type Touch struct{ Files []Access }

// Access describes a read of a file.
type Access struct {
	Ino          ids.Ino
	OldAtime, At int64 // atime before the read, and time of the read, in Unix nanoseconds
}

// applies reports whether the access should update a file with the given current times. If the
// atime is unchanged or both times precede the read, the atime cannot have been set after the read.
func (a Access) applies(atime, ctime int64) bool {
	return atime == a.OldAtime || atime < a.At && ctime < a.At
}

// Closed marks the end of runs of writes for readers of the log. It changes no state, so the files
// may belong to any shard. Result: none.
type Closed struct{ Inos []ids.Ino }

// Drop deletes the contents of files whose inodes have been deleted. Result: none.
type Drop struct{ Inos []ids.Ino }

// MarkLost turns those of some files that have no attribute record into lost files, because the shard may
// have missed their first writes. Result: none.
type MarkLost struct {
	Inos []ids.Ino `cbor:"1,keyasint,omitempty"`
}

// PunchHole deallocates a range, which then reads as zeros. It does not change the size, and stops
// after MaxUnmap extents. Result: the number of bytes processed; see DecodeLength.
type PunchHole struct {
	Ino      ids.Ino
	Off, Len int64
}

// ZeroRange is like PunchHole, but extends the file to cover the range unless KeepSize is set.
type ZeroRange struct {
	Ino      ids.Ino
	Off, Len int64
	KeepSize bool
}

// Allocate extends a file to cover a range unless KeepSize is set. It reserves no space. Result:
// Len; see DecodeLength.
type Allocate struct {
	Ino      ids.Ino
	Off, Len int64
	KeepSize bool
}

// Clone copies a range from Src to Dst by sharing the data in the log (a reflink). It stops at the
// end of Src, after copying MaxPieces extents, or after deleting MaxUnmap extents of Dst. Ranges
// within one current file must not overlap. Result: the number of bytes copied; see DecodeLength.
//
// Clone also stops at a remote extent for which Copies has no range that can be attached. If it has
// copied nothing by then, it fails with errs.CrossDevice.
type Clone struct {
	Src    ids.Ino
	SrcOff int64
	Dst    ids.Ino
	DstOff int64
	Len    int64
	Quota  ids.Quota // as in Write, for Dst
	From   Source    // zero for the current contents of a file in Dst's shard
	// Copies requires From. It has at most MaxCopies elements, ordered by their From.
	Copies []ChunkCopy
}

// Charge moves the usage of files to another quota. It skips files without data, whose next write
// determines their quota. Result: none.
type Charge struct {
	Quota ids.Quota `cbor:"1,keyasint,omitempty"` // 0 for none
	Inos  []ids.Ino `cbor:"2,keyasint,omitempty"`
}

// Prune deletes extents that Truncate and Drop left as garbage. Result: whether garbage remains; see
// DecodeMore.
type Prune struct {
	Limit int `cbor:"1,keyasint,omitempty"` // extents to delete, at most MaxPrune; 0 for MaxPrune
}

// Encode implements Op.
func (o Write) Encode() []byte {
	b := codec.AppendUvarints(make([]byte, 0, 40), uint64(codeWrite), uint64(o.Ino), uint64(o.Off))
	buffered := codeBufferedWrite
	if o.Closes {
		buffered = codeClosingWrite
	}
	return o.Attached.appendTo(appendQuota(appendAloneUntil(b, buffered, o.AloneUntil), o.Quota))
}

// Encode implements Op.
func (o WriteMany) Encode() []byte {
	b := codec.AppendUvarints(make([]byte, 0, 16+8*len(o.Parts)), uint64(codeWriteMany), uint64(o.Ino),
		uint64(len(o.Parts)))
	for _, p := range o.Parts {
		b = codec.AppendUvarints(b, uint64(p.Off), uint64(p.Len))
	}
	return o.Attached.appendTo(appendQuota(appendAloneUntil(b, codeBufferedWriteMany, o.AloneUntil), o.Quota))
}

// appendAloneUntil adds that field to an encoded write and changes the opcode, unless the field is 0.
func appendAloneUntil(op []byte, buffered code, t hlc.Timestamp) []byte {
	if t == 0 {
		return op
	}
	op[0] = byte(buffered)
	return binary.AppendUvarint(op, uint64(t))
}

// Encode implements Op.
func (o Append) Encode() []byte {
	return o.Attached.appendTo(appendQuota(codec.AppendUvarints([]byte{byte(codeAppend)}, uint64(o.Ino)), o.Quota))
}

// Encode implements Op.
func (o Truncate) Encode() []byte {
	if o.Limit != 0 {
		return codec.AppendUvarints([]byte{byte(codeTruncateStep)}, uint64(o.Ino), uint64(o.Size), uint64(o.Limit))
	}
	return codec.AppendUvarints([]byte{byte(codeTruncate)}, uint64(o.Ino), uint64(o.Size))
}

// Encode implements Op.
func (o SetTimes) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(codeSetTimes)}, uint64(o.Ino))
	for _, t := range [...]Time{o.Atime, o.Mtime} {
		b = binary.AppendVarint(append(b, byte(t.Kind)), t.At)
	}
	return codec.AppendBool(b, o.KeepCtime)
}

// Encode implements Op.
func (o Touch) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(codeTouch)}, uint64(len(o.Files)))
	for _, a := range o.Files {
		b = binary.AppendVarint(binary.AppendUvarint(b, uint64(a.Ino)), a.OldAtime)
		b = binary.AppendVarint(b, a.At-a.OldAtime)
	}
	return b
}

func encodeInos(c code, inos []ids.Ino) []byte {
	return codec.AppendList([]byte{byte(c)}, inos)
}

// Encode implements Op.
func (o Drop) Encode() []byte { return encodeInos(codeDrop, o.Inos) }

// Encode implements Op.
func (o MarkLost) Encode() []byte { return encodeRare(codeMarkLost, o) }

func (o MarkLost) inRange() bool { return len(o.Inos) <= MaxBatch }

// Encode implements Op.
func (o Closed) Encode() []byte { return encodeInos(codeClosed, o.Inos) }

// IsClosed reports whether op is an encoded Closed.
func IsClosed(op []byte) bool { return len(op) > 0 && code(op[0]) == codeClosed }

func encodeRange(c code, ino ids.Ino, off, length int64) []byte {
	return codec.AppendUvarints([]byte{byte(c)}, uint64(ino), uint64(off), uint64(length))
}

// Encode implements Op.
func (o PunchHole) Encode() []byte { return encodeRange(codePunchHole, o.Ino, o.Off, o.Len) }

// Encode implements Op.
func (o ZeroRange) Encode() []byte {
	return codec.AppendBool(encodeRange(codeZeroRange, o.Ino, o.Off, o.Len), o.KeepSize)
}

// Encode implements Op.
func (o Allocate) Encode() []byte {
	return codec.AppendBool(encodeRange(codeAllocate, o.Ino, o.Off, o.Len), o.KeepSize)
}

// Encode implements Op.
func (o Clone) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(codeClone)}, uint64(o.Src), uint64(o.SrcOff),
		uint64(o.Dst), uint64(o.DstOff), uint64(o.Len))
	if o.From != (Source{}) {
		b[0] = byte(codeCloneFrom)
		b = codec.AppendUvarints(b, uint64(o.From.Shard), uint64(o.From.At), uint64(o.From.Checked))
	}
	if len(o.Copies) > 0 {
		b[0] = byte(codeCloneChunks)
		b = binary.AppendUvarint(b, uint64(len(o.Copies)))
		for _, c := range o.Copies {
			b = c.To.append(c.From.append(b))
		}
	}
	return appendQuota(b, o.Quota)
}

// Encode implements Op.
func (o Prune) Encode() []byte { return encodeRare(codePrune, o) }

func (o Prune) inRange() bool { return o.Limit >= 0 && o.Limit <= MaxPrune }

// Encode implements Op.
func (o Charge) Encode() []byte { return encodeRare(codeCharge, o) }

func (o Charge) inRange() bool { return len(o.Inos) <= MaxBatch }

// A rareOp is an operation with a tagged encoding. Its opcode takes no flags.
type rareOp interface {
	Op
	// inRange checks the limits of the fields, because a client can send any values.
	inRange() bool
}

func encodeRare(c code, op rareOp) []byte { return tagged.Append([]byte{byte(c)}, op) }
