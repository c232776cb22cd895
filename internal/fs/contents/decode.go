package contents

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tagged"
)

// decoder parses the fields of operations, results and records.
type decoder struct {
	codec.Decoder
	quotaPending bool // a flag announced a quota field that has not been read yet
}

// Done reports whether all input was decoded successfully, including any announced quota.
func (d *decoder) Done() bool { return !d.quotaPending && d.Decoder.Done() }

// Decode parses an encoded operation. It fails with errs.Invalid. The error wraps tagged.ErrUnknown
// if the opcode or a field may be from a later version of dfs.
func Decode(b []byte) (Op, error) {
	op, _, err := decode(b)
	return op, err
}

// Validate fails with errs.Invalid unless b is an operation of format f.
func Validate(f dataformat.Format, b []byte) error {
	op, t, err := decode(b)
	if err != nil {
		return err
	}
	return cmp.Or(f.Allows(op), f.Allows(t))
}

func decode(b []byte) (_ Op, t trailer, err error) {
	d := decoder{Decoder: codec.NewDecoder(b)}
	op := d.op()
	if op != nil && code(b[0])&flagAuthor != 0 {
		d.Require(TakesAuthor([]byte{b[0] &^ byte(flagAuthor)}))
		t = d.trailer(op)
	}
	if op == nil {
		op, err = decodeRare(b)
	} else if !d.Done() {
		err = errMalformed
	}
	if err != nil {
		return nil, trailer{}, errs.Wrap(errs.Invalid, err, "malformed objects operation of %d bytes", len(b))
	}
	return op, t, nil
}

var (
	errUnknownCode = fmt.Errorf("the opcode is %w", tagged.ErrUnknown)
	errMalformed   = errors.New("a field is missing, surplus or out of range")
)

// decodeRare parses a rareOp. The result is valid only if the error is nil.
func decodeRare(b []byte) (Op, error) {
	if len(b) == 0 {
		return nil, errMalformed
	}
	switch code(b[0]) {
	case codeMarkLost:
		return decodeFields[MarkLost](b[1:])
	case codePrune:
		return decodeFields[Prune](b[1:])
	case codeDefragment:
		return decodeFields[Defragment](b[1:])
	case codeCharge:
		return decodeFields[Charge](b[1:])
	case codePunchChunks:
		return decodeFields[PunchChunks](b[1:])
	case codeCopyChunks:
		return decodeFields[CopyChunks](b[1:])
	case codeForgetRanges:
		return decodeFields[ForgetRanges](b[1:])
	case codeUnlinked:
		return decodeFields[Unlinked](b[1:])
	}
	return nil, errUnknownCode
}

func decodeFields[T rareOp](fields []byte) (Op, error) {
	op, err := tagged.Unmarshal[T](fields)
	if err == nil && !op.inRange() {
		err = errMalformed
	}
	return op, err
}

// op decodes a frequent operation, and returns nil for any other opcode. It relies on the calls in a
// composite literal running left to right.
func (d *decoder) op() Op {
	c := code(d.Byte()) &^ (flagBegin | flagAuthor)
	d.quotaPending = c&flagQuota != 0
	switch c &^ flagQuota {
	case codeAttach:
		return d.attachedWrite()
	case codeOpenChunk:
		return d.openChunk()
	case codeWriteChunk:
		return WriteChunk{Ino: d.ino(), Chunk: d.chunk(), Off: d.size()}
	case codeTruncate:
		return Truncate{Ino: d.ino(), Size: d.size()}
	case codeTruncateStep:
		return Truncate{Ino: d.ino(), Size: d.size(), Limit: d.limit(MaxUnmap)}
	case codeSetTimes:
		return SetTimes{Ino: d.ino(), Atime: d.time(), Mtime: d.time(), KeepCtime: d.Bool()}
	case codeFill:
		return d.fill()
	case codeDrop:
		return Drop{Inos: d.inos()}
	case codePunchHole:
		return PunchHole{Ino: d.ino(), Off: d.size(), Len: d.size()}
	case codeZeroRange:
		return ZeroRange{Ino: d.ino(), Off: d.size(), Len: d.size(), KeepSize: d.Bool()}
	case codeAllocate:
		return Allocate{Ino: d.ino(), Off: d.size(), Len: d.size(), KeepSize: d.Bool()}
	case codeClone:
		return Clone{Src: d.ino(), SrcOff: d.size(), Dst: d.ino(), DstOff: d.size(), Len: d.size(), Quota: d.quota()}
	case codeCloneFrom:
		return d.cloneFrom(false)
	case codeCloneChunks:
		return d.cloneFrom(true)
	case codeTouch:
		return Touch{Files: codec.List(d.Count(MaxBatch), d.access)}
	case codeClosed:
		return Closed{Inos: d.inos()}
	}
	return d.write(c&^flagQuota, Attachment{})
}

// write decodes the fields of a Write, WriteMany or Append, and returns nil for any other opcode.
func (d *decoder) write(c code, a Attachment) Op {
	switch c {
	case codeWrite:
		return Write{Ino: d.ino(), Off: d.size(), Quota: d.quota(), Attached: a}
	case codeWriteMany:
		return WriteMany{Ino: d.ino(), Parts: d.parts(), Quota: d.quota(), Attached: a}
	case codeBufferedWrite:
		return Write{Ino: d.ino(), Off: d.size(), AloneUntil: d.timestamp(), Quota: d.quota(), Attached: a}
	case codeClosingWrite:
		return Write{Ino: d.ino(), Off: d.size(), AloneUntil: d.timestamp(), Closes: true, Quota: d.quota(), Attached: a}
	case codeBufferedWriteMany:
		return WriteMany{Ino: d.ino(), Parts: d.parts(), AloneUntil: d.timestamp(), Quota: d.quota(), Attached: a}
	case codeAppend:
		return Append{Ino: d.ino(), Quota: d.quota(), Attached: a}
	}
	return nil
}

func (d *decoder) ino() ids.Ino { return ids.Ino(d.Uvarint()) }

// shard decodes the number of a data shard.
func (d *decoder) shard() ids.Subgroup { return ids.Subgroup(d.limit(math.MaxUint16 - 1)) }

// size decodes an offset or a length.
func (d *decoder) size() int64 {
	v := d.Uvarint()
	if v > MaxSize {
		d.Require(false)
		return 0
	}
	return int64(v)
}

// timestamp decodes a timestamp other than 0.
func (d *decoder) timestamp() hlc.Timestamp {
	t := d.size()
	d.Require(t != 0)
	return hlc.Timestamp(t)
}

// limit decodes a number from 1 to most.
func (d *decoder) limit(most uint64) int {
	v := d.Uvarint()
	d.Require(v > 0 && v <= most)
	return int(v)
}

// quota decodes the optional quota field, or returns 0 if it is absent.
func (d *decoder) quota() ids.Quota {
	if !d.quotaPending {
		return 0
	}
	d.quotaPending = false
	q := ids.Quota(d.Uvarint())
	d.Require(q != 0)
	return q
}

func (d *decoder) time() Time {
	t := Time{Kind: TimeKind(d.Byte()), At: d.Varint()}
	d.Require(t.Kind <= TimeAt)
	return t
}

func (d *decoder) inos() []ids.Ino { return codec.List(d.Count(MaxBatch), d.ino) }

func (d *decoder) parts() []Part {
	return codec.List(d.Count(MaxBatch), func() Part { return Part{Off: d.size(), Len: d.size()} })
}

func (d *decoder) access() Access {
	a := Access{Ino: d.ino(), OldAtime: d.Varint()}
	a.At = a.OldAtime + d.Varint()
	return a
}

// DecodeOffset parses the result of Append (the offset written at) or Truncate (the new size). It
// fails with errs.Corrupt.
func DecodeOffset(b []byte) (int64, error) { return decodeSize(b) }

// DecodeLength parses the result of Clone, PunchHole, ZeroRange or Allocate: the number of bytes
// processed. It fails with errs.Corrupt.
func DecodeLength(b []byte) (int64, error) { return decodeSize(b) }

func decodeSize(b []byte) (int64, error) {
	d := decoder{Decoder: codec.NewDecoder(b)}
	n := d.size()
	if !d.Done() {
		return 0, errs.New(errs.Corrupt, "malformed result %x", b)
	}
	return n, nil
}

func encodeSize(n int64) []byte { return binary.AppendUvarint(nil, uint64(n)) }

// DecodeMore parses the result of Prune: whether there is more garbage. It fails with errs.Corrupt.
func DecodeMore(b []byte) (bool, error) {
	d := decoder{Decoder: codec.NewDecoder(b)}
	more := d.Bool()
	if !d.Done() {
		return false, errs.New(errs.Corrupt, "malformed result %x", b)
	}
	return more, nil
}
