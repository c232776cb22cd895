package contents

import (
	"cmp"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// Apply executes an encoded operation at timestamp now, by the rules of format f, and returns the encoded
// result. data locates the operation's payload in the log; only Write, WriteMany, Append, Fill, WriteChunk
// and Defragment use it. Apart from log positions, Apply is deterministic (O1). On any kind other than
// errs.OK, the state is unchanged (O5) and the result is nil.
func Apply(f dataformat.Format, w index.Writer, now hlc.Timestamp, op []byte, data DataRef) (errs.Kind, []byte) {
	return newChange(f, w, now, data).apply(op)
}

func (c *change) apply(op []byte) (errs.Kind, []byte) {
	o, t, err := decode(op)
	if err != nil {
		return errs.Invalid, nil
	}
	c.begins = Begins(op)
	c.trailer = t
	if a := AttachmentOf(o); a.Len > 0 {
		return c.applyAttached(o, a)
	}
	return o.apply(c)
}

func (o Write) apply(c *change) (errs.Kind, []byte) {
	length := int64(c.data.Len)
	switch {
	case o.Off > MaxSize-length:
		return errs.TooLarge, nil
	case length == 0:
		return errs.OK, nil
	}
	f := c.file(o.Ino)
	if f.Lost {
		return errs.IO, nil
	}
	if f.isOvertaken(o.AloneUntil, Part{o.Off, length}) {
		return errs.Stale, nil
	}
	f.quota = o.Quota
	size := f.Size
	f.write(o.Off, length, c.data.LSN, int64(c.data.Off))
	f.markWritten()
	f.save()
	return errs.OK, growthResult(size, f.Size)
}

func (o WriteMany) apply(c *change) (errs.Kind, []byte) {
	left := int64(c.data.Len)
	for _, p := range o.Parts {
		switch {
		case p.Len == 0 || p.Len > left:
			return errs.Invalid, nil
		case p.Off > MaxSize-p.Len:
			return errs.TooLarge, nil
		}
		left -= p.Len
	}
	if left > 0 || len(o.Parts) == 0 {
		return errs.Invalid, nil
	}
	f := c.file(o.Ino)
	if f.Lost {
		return errs.IO, nil
	}
	if f.isOvertaken(o.AloneUntil, o.Parts...) {
		return errs.Stale, nil
	}
	f.quota = o.Quota
	size := f.Size
	at := int64(c.data.Off)
	for _, p := range o.Parts {
		f.write(p.Off, p.Len, c.data.LSN, at)
		at += p.Len
	}
	f.markWritten()
	f.save()
	return errs.OK, growthResult(size, f.Size)
}

// growthResult returns the result of a write that has taken a file from one size to another.
func growthResult(before, after int64) []byte {
	if after == before {
		return nil
	}
	return []byte{1}
}

// Grew reports, given its result, whether a Write, WriteMany or Append has made its file longer.
func Grew(result []byte) bool { return len(result) > 0 }

func (o Append) apply(c *change) (errs.Kind, []byte) {
	f := c.file(o.Ino)
	if f.Lost {
		return errs.IO, nil
	}
	f.quota = o.Quota
	at := f.Size
	length := int64(c.data.Len)
	switch {
	case at > MaxSize-length:
		return errs.TooLarge, nil
	case length > 0:
		f.write(at, length, c.data.LSN, int64(c.data.Off))
		f.markWritten()
		f.save()
	}
	return errs.OK, encodeSize(at)
}

func (o Truncate) apply(c *change) (errs.Kind, []byte) {
	f := c.file(o.Ino)
	if f.Lost && o.Size > 0 {
		return errs.IO, nil
	}
	f.Lost = false
	if o.Size == 0 && f.Extents > maxInlineDelete {
		c.discard(f.ino, f.Generation)
		f.Generation = f.Generation.next()
		f.Extents = 0
		f.Bytes = 0
	}
	size := o.Size
	if limit := cmp.Or(o.Limit, MaxUnmap); f.Extents > uint64(limit) {
		size = f.truncateStep(o.Size, limit)
	}
	f.unmap(size, f.Size, MaxUnmap)
	f.Remapped = c.now
	if f.Size == size {
		f.updateMtime()
	} else {
		f.markWritten()
	}
	f.Size = size
	f.save()
	return errs.OK, encodeSize(size)
}

func (o SetTimes) apply(c *change) (errs.Kind, []byte) {
	f := c.file(o.Ino)
	f.Set |= o.Atime.Apply(&f.Atime, c.now, AtimeSet) | o.Mtime.Apply(&f.Mtime, c.now, MtimeSet)
	if !o.KeepCtime {
		f.updateCtime()
	}
	f.save()
	return errs.OK, nil
}

func (o Touch) apply(c *change) (errs.Kind, []byte) {
	for _, t := range o.Files {
		if a, ok := Stat(c.w, t.Ino); ok && a.Set&AtimeSet != 0 && t.applies(a.Atime, a.Ctime) {
			a.Atime = t.At
			a.First = false
			a.Returned = 0
			c.w.Put(AttrKey(t.Ino), a.Encode())
		}
	}
	return errs.OK, nil
}

func (o Closed) apply(*change) (errs.Kind, []byte) { return errs.OK, nil }

func (o Charge) apply(c *change) (errs.Kind, []byte) {
	for _, ino := range o.Inos {
		if a, ok := Stat(c.w, ino); ok && a.Bytes > 0 && a.Quota != o.Quota {
			c.charge(a.Quota, -a.Bytes)
			c.charge(o.Quota, a.Bytes)
			a.Quota = o.Quota
			a.First = false
			a.Returned = 0
			c.w.Put(AttrKey(ino), a.Encode())
		}
	}
	return errs.OK, nil
}

// checkRange validates the range [off, off+length).
func checkRange(off, length int64) errs.Kind {
	switch {
	case length == 0:
		return errs.Invalid
	case off > MaxSize-length:
		return errs.TooLarge
	}
	return errs.OK
}

func (o PunchHole) apply(c *change) (errs.Kind, []byte) {
	return ZeroRange{Ino: o.Ino, Off: o.Off, Len: o.Len, KeepSize: true}.apply(c)
}

func (o ZeroRange) apply(c *change) (errs.Kind, []byte) {
	if kind := checkRange(o.Off, o.Len); kind != errs.OK {
		return kind, nil
	}
	f := c.file(o.Ino)
	if f.Lost {
		return errs.IO, nil
	}
	end := f.unmap(o.Off, o.Off+o.Len, MaxUnmap)
	f.Remapped = c.now
	if !o.KeepSize {
		f.Size = max(f.Size, end)
	}
	f.markWritten()
	f.save()
	return errs.OK, encodeSize(end - o.Off)
}

func (o Allocate) apply(c *change) (errs.Kind, []byte) {
	if kind := checkRange(o.Off, o.Len); kind != errs.OK {
		return kind, nil
	}
	f := c.file(o.Ino)
	if f.Lost {
		return errs.IO, nil
	}
	if end := o.Off + o.Len; !o.KeepSize && end > f.Size {
		f.Size = end
		f.markWritten()
	} else {
		f.updateMtime()
	}
	f.save()
	return errs.OK, encodeSize(o.Len)
}

func (o Clone) apply(c *change) (errs.Kind, []byte) {
	source := c.sourceOf(o.From)
	switch {
	case source == nil:
		return errs.CrossDevice, nil
	case o.SrcOff > MaxSize-o.Len, o.DstOff > MaxSize-o.Len:
		return errs.TooLarge, nil
	case o.Src == o.Dst && o.From.At == 0 && o.SrcOff < o.DstOff+o.Len && o.DstOff < o.SrcOff+o.Len:
		return errs.Invalid, nil
	}
	src, _ := Stat(source, o.Src)
	if src.Lost {
		return errs.IO, nil
	}
	var pieces []Piece
	mapFile(source, o.Src, &src, o.SrcOff, o.Len, func(p Piece) bool {
		pieces = append(pieces, p)
		return len(pieces) < MaxPieces
	})
	if len(pieces) == 0 {
		return errs.OK, encodeSize(0)
	}
	var copied int64
	for i := range pieces {
		if pieces[i].IsRemote() && !o.translate(c, &pieces[i]) {
			pieces = pieces[:i]
			break
		}
		copied += pieces[i].Len
	}
	if copied == 0 || !areDisjoint(pieces) {
		return errs.CrossDevice, nil
	}
	f := c.file(o.Dst)
	if f.Lost {
		return errs.IO, nil
	}
	f.quota = o.Quota
	copied = f.unmap(o.DstOff, o.DstOff+copied, MaxUnmap) - o.DstOff
	f.Remapped = c.now
	for _, p := range pieces {
		if left := o.SrcOff + copied - p.FileOff; !p.Hole && left > 0 {
			e := f.extentOf(p, o.DstOff+p.FileOff-o.SrcOff).first(left)
			f.put(e)
			if e.IsRemote() {
				c.remote += e.Len
				c.claim(FileRange{f.ino, e.Remote()})
			}
		}
	}
	f.Size = max(f.Size, o.DstOff+copied)
	f.markWritten()
	f.save()
	return errs.OK, encodeSize(copied)
}
