package contents

import (
	"encoding/binary"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// This file has what a file's home shard does with chunks. The home shard knows of each byte of a
// chunk, either as part of a remote extent or as part of an unattached range (SP2):
//
//	OpenChunk --> unattached range --- write with an Attachment --> remote extent
//	                 |     ^                                             |
//	                 |     +----- overwrite, truncation or deletion -----+
//	                 v
//	            ForgetRanges, after PunchChunks in the chunk's shard

// OpenChunk makes a chunk of a file, all of which is unattached. It must go to the file's home shard.
// Its timestamp becomes Chunk.Opened. Result: none.
type OpenChunk struct {
	Ino   ids.Ino
	Shard ids.Subgroup // that is to store the bytes
	Size  int64        // from 1 to MaxChunk
	Quota ids.Quota    // for which the bytes count as Reserved
}

// Encode implements Op.
func (o OpenChunk) Encode() []byte {
	b := codec.AppendUvarints([]byte{byte(codeOpenChunk)}, uint64(o.Ino), uint64(o.Shard), uint64(o.Size))
	return appendQuota(b, o.Quota)
}

func (d *decoder) openChunk() OpenChunk {
	return OpenChunk{Ino: d.ino(), Shard: d.shard(), Size: int64(d.limit(MaxChunk)), Quota: d.quota()}
}

// Footprint implements Op.
func (o OpenChunk) Footprint() footprint.Set { return footprint.Set{Hidden: []ids.Ino{o.Ino}} }

// Since implements dataformat.Versioned.
func (OpenChunk) Since() dataformat.Format { return dataformat.Striping }

func (o OpenChunk) apply(c *change) (errs.Kind, []byte) {
	chunk := Chunk{Shard: o.Shard, Opened: hlc.Timestamp(c.now)}
	whole := FileRange{o.Ino, ChunkRange{Chunk: chunk, Len: o.Size}}
	c.putUnattached(UnattachedRange{FileRange: whole, Ended: c.endTime(), quota: o.Quota})
	c.reserve(o.Quota, o.Size)
	return errs.OK, nil
}

// An Attachment gives a Write, WriteMany or Append a range of a chunk in place of the log record's
// data. The range must be durable in the chunk's shard (SP1). The write fails with errs.Expired if its
// timestamp is after Expires, and with errs.IO unless all of the range is unattached and not Closed.
//
// Nothing but the time may cause errs.Expired. A writer repeats such a write and all that it has sent
// after it, and relies on the later ones to have expired too.
type Attachment struct {
	ChunkRange               // of at most MaxAttachment bytes
	Expires    hlc.Timestamp // at most Chunk.Expires
}

// MaxAttachment is the largest length of an Attachment, in bytes. It is that of a log record's data,
// so a write does no more work with an Attachment than without.
const MaxAttachment = 2 << 20

// Attach returns a copy of an encoded Write, WriteMany or Append, with an Attachment.
func Attach(op []byte, a Attachment) []byte {
	const flags = flagBegin | flagQuota | flagAuthor
	b := append(make([]byte, 0, len(op)+40), byte(code(op[0])&flags|codeAttach))
	b = binary.AppendUvarint(a.ChunkRange.append(b), uint64(a.Expires))
	b = append(b, byte(code(op[0])&^flags))
	return append(b, op[1:]...)
}

// appendTo is Attach, unless the Attachment is zero.
func (a Attachment) appendTo(op []byte) []byte {
	if a.Len == 0 {
		return op
	}
	return Attach(op, a)
}

func (d *decoder) attachedWrite() Op {
	a := Attachment{ChunkRange: d.chunkRange(), Expires: hlc.Timestamp(d.size())}
	d.Require(a.Len <= MaxAttachment && a.Expires <= a.Chunk.Expires())
	op := d.write(code(d.Byte()), a)
	d.Require(op != nil)
	return op
}

// AttachmentOf returns the Attachment of an operation, which is zero if the operation has none.
func AttachmentOf(op Op) Attachment {
	switch op := op.(type) {
	case Write:
		return op.Attached
	case WriteMany:
		return op.Attached
	case Append:
		return op.Attached
	}
	return Attachment{}
}

func (a Attachment) since() dataformat.Format {
	if a.Len != 0 {
		return dataformat.Striping
	}
	return 0
}

// Since implements dataformat.Versioned.
func (o Write) Since() dataformat.Format { return o.Attached.since() }

// Since implements dataformat.Versioned.
func (o WriteMany) Since() dataformat.Format { return o.Attached.since() }

// Since implements dataformat.Versioned.
func (o Append) Since() dataformat.Format { return o.Attached.since() }

// applyAttached applies a write that has an Attachment.
func (c *change) applyAttached(write Op, a Attachment) (errs.Kind, []byte) {
	if c.data.Len != 0 {
		return errs.Invalid, nil
	}
	if c.now > int64(a.Expires) {
		return errs.Expired, nil
	}
	taken := FileRange{write.Footprint().Written, a.ChunkRange}
	if !c.isAttachable(taken) {
		return errs.IO, nil
	}
	c.attached = a.Chunk
	c.data = DataRef{Off: int(a.Off), Len: int(a.Len)}
	kind, result := write.apply(c)
	if kind == errs.OK {
		c.claim(taken)
	}
	return kind, result
}

// ForgetRanges deletes unattached ranges whose PunchChunks is durable. It must go to the home shard
// of their files, and skips a range that has changed. Result: none.
type ForgetRanges struct {
	Ranges []FileRange `cbor:"1,keyasint,omitempty"` // at most MaxRanges
}

// Encode implements Op.
func (o ForgetRanges) Encode() []byte { return encodeRare(codeForgetRanges, o) }

func (o ForgetRanges) inRange() bool { return validRanges(o.Ranges) }

// Footprint implements Op.
func (o ForgetRanges) Footprint() footprint.Set { return filesOf(o.Ranges) }

// Since implements dataformat.Versioned.
func (ForgetRanges) Since() dataformat.Format { return dataformat.Striping }

func (o ForgetRanges) apply(c *change) (errs.Kind, []byte) {
	for _, r := range o.Ranges {
		if u, ok := unattachedEndingAt(c.w, r.Ino, r.Chunk, r.End()); ok && u.FileRange == r {
			c.w.Delete(u.key())
			c.reserve(u.quota, -u.Len)
		}
	}
	return errs.OK, nil
}

// An UnattachedRange is a range of a chunk that no extent of its file refers to.
type UnattachedRange struct {
	FileRange
	// Closed says that the range has been attached before. From dataformat.EndTimes on, nothing can attach
	// it again.
	Closed bool
	// Ended is when the file stopped using the range, or Chunk.Opened if the file has never used it. It is 0
	// if that was before dataformat.EndTimes.
	Ended hlc.Timestamp

	quota ids.Quota // that of the OpenChunk; 0 if Closed is set
}

// key has the end of the range, so that a writer who attaches the front of the range keeps the key.
func (u UnattachedRange) key() []byte { return unattachedKey(u.Ino, u.Chunk.Opened, u.End()) }

func (c *change) putUnattached(u UnattachedRange) {
	b := codec.AppendUvarints(nil, uint64(u.Chunk.Shard), uint64(u.Len), uint64(u.quota))
	b = codec.AppendBool(b, u.Closed)
	if u.Ended != 0 {
		b = binary.AppendUvarint(b, uint64(u.Ended))
	}
	c.w.Put(u.key(), b)
}

func decodeUnattached(key, value []byte) (u UnattachedRange, ok bool) {
	if len(key) != chunkKeySize {
		return u, false
	}
	d := decoder{Decoder: codec.NewDecoder(value)}
	u.Ino = Owner(key)
	u.Chunk = Chunk{Shard: d.shard(), Opened: hlc.Timestamp(binary.BigEndian.Uint64(key[9:]))}
	u.Len = d.size()
	u.Off = int64(binary.BigEndian.Uint64(key[17:])) - u.Len
	u.quota = ids.Quota(d.Uvarint())
	u.Closed = d.Bool()
	if d.Len() > 0 {
		u.Ended = d.timestamp()
	}
	return u, d.Done() && u.valid()
}

func mustUnattached(key, value []byte) UnattachedRange {
	u, ok := decodeUnattached(key, value)
	if !ok {
		panicf("O6: malformed unattached range %x of %x", value, key)
	}
	return u
}

func unattachedEndingAt(r index.Reader, ino ids.Ino, chunk Chunk, end int64) (UnattachedRange, bool) {
	key := unattachedKey(ino, chunk.Opened, end)
	value, ok := r.Get(key)
	if !ok {
		return UnattachedRange{}, false
	}
	return mustUnattached(key, value), true
}

// findUnattached returns the unattached range that contains all of want.
func findUnattached(r index.Reader, want FileRange) (u UnattachedRange, ok bool) {
	opened := want.Chunk.Opened
	r.Scan(unattachedKey(want.Ino, opened, want.End()), unattachedKey(want.Ino, opened+1, 0), func(k, v []byte) bool {
		u = mustUnattached(k, v)
		return false
	})
	return u, u.Chunk == want.Chunk && u.Off <= want.Off
}

// isAttachable reports whether all of a range is unattached, and not Closed.
func (c *change) isAttachable(r FileRange) bool {
	u, ok := findUnattached(c.w, r)
	return ok && (!u.Closed || c.format < dataformat.EndTimes)
}

// claim takes a range out of the unattached range that contains it.
func (c *change) claim(r FileRange) {
	u, ok := findUnattached(c.w, r)
	if !ok {
		panicf("SP2: %v is not unattached", r)
	}
	before := u
	before.Len = r.Off - u.Off
	after := u
	after.Off = r.End()
	after.Len = u.End() - r.End()
	if before.Len > 0 {
		c.putUnattached(before)
	}
	if after.Len > 0 {
		c.putUnattached(after)
	} else {
		c.w.Delete(u.key())
	}
	c.reserve(u.quota, -r.Len)
}

// detach records that a file has stopped using the bytes of an extent at the time ended, if the extent is remote.
func (c *change) detach(e Extent, ended hlc.Timestamp) {
	if !e.IsRemote() {
		return
	}
	c.remote -= e.Len
	u := UnattachedRange{FileRange: FileRange{e.Ino, e.Remote()}, Closed: true, Ended: ended}
	// The deletion of a file detaches its chunks in order, and so leaves one range for each chunk.
	before, ok := unattachedEndingAt(c.w, e.Ino, e.Chunk, u.Off)
	if ok && before.Closed && before.Ended == ended {
		c.w.Delete(before.key())
		u.Off = before.Off
		u.Len += before.Len
	}
	c.putUnattached(u)
}

// detachTail is detach for bytes whose predecessors in the chunk stay attached. No range can end where they
// begin, so detachTail saves a small write into a large file the lookup, which would miss all caches.
func (c *change) detachTail(e Extent) {
	if e.IsRemote() {
		c.remote -= e.Len
		c.putUnattached(UnattachedRange{FileRange: FileRange{e.Ino, e.Remote()}, Closed: true, Ended: c.endTime()})
	}
}

// reserve adds delta bytes to what a quota has Reserved.
func (c *change) reserve(q ids.Quota, delta int64) {
	if q != 0 {
		c.putCount(reservedKey(q), Reserved(c.w, q)+delta)
	}
}

// Reserved returns the bytes of chunks that this shard has opened for a quota, and that have been
// neither attached nor forgotten. A writer may have stored those bytes, although no file has them.
func Reserved(r index.Reader, q ids.Quota) int64 {
	v, ok := r.Get(reservedKey(q))
	if !ok {
		return 0
	}
	return mustCharged(q, v)
}

// Unattached calls fn for the unattached ranges of the files in [first, end), ordered by file, chunk
// and offset, until fn returns false.
func Unattached(r index.Reader, first, end ids.Ino, fn func(UnattachedRange) bool) {
	r.Scan(unattachedKey(first, 0, 0), unattachedKey(end, 0, 0), func(k, v []byte) bool {
		return fn(mustUnattached(k, v))
	})
}

// UnattachedEnd returns the offset after the last unattached byte of a chunk, or 0 if there is none.
// The home shard knows of all bytes before that offset (SP2).
func UnattachedEnd(r index.Reader, ino ids.Ino, chunk Chunk) int64 {
	k, v, ok := r.Last(unattachedKey(ino, chunk.Opened, 0), unattachedKey(ino, chunk.Opened+1, 0))
	if !ok {
		return 0
	}
	if u := mustUnattached(k, v); u.Chunk == chunk {
		return u.End()
	}
	return 0
}
