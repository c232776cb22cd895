package contents

import (
	"encoding/binary"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
)

// Fill stores the log record's data as the first contents of a file, with the times that its writer has been showing.
// A mount sends it for a file whose creation it has queued, before the file has an inode. Result: none. Errors: Exists
// if the shard has a record of the file.
type Fill struct {
	Ino          ids.Ino
	Set          TimeMask // which of Atime and Mtime are valid
	Atime, Mtime int64    // Unix nanoseconds
	Called       int64    // Attr.Called; positive
	Quota        ids.Quota
}

// Attr returns what stat(2) shows of a file that is filled with size bytes.
func (o Fill) Attr(size int64) Attr {
	return Attr{
		Size: size, Bytes: size, Set: o.Set | CtimeSet, Atime: o.Atime, Mtime: o.Mtime, Ctime: o.Called, Quota: o.Quota,
	}
}

func (o Fill) apply(c *change) (errs.Kind, []byte) {
	if _, ok := c.w.Get(AttrKey(o.Ino)); ok {
		return errs.Exists, nil
	}
	f := &file{Attr: o.Attr(0), c: c, ino: o.Ino, quota: o.Quota}
	f.Generation = freshGeneration(c.w, o.Ino)
	if c.data.Len > 0 {
		f.write(0, int64(c.data.Len), c.data.LSN, int64(c.data.Off))
		f.Written = c.now
	}
	f.Author = c.author // no other mount has changed the file
	f.updateCtime()
	// a ctime far ahead would hide a later chmod
	f.Called = min(o.Called, c.now+int64(time.Second))
	c.begins = true
	f.save()
	return errs.OK, nil
}

// Encode implements Op.
func (o Fill) Encode() []byte {
	b := append(make([]byte, 0, 56), byte(codeFill))
	b = codec.AppendUvarints(b, uint64(o.Ino), uint64(o.Set))
	b = binary.AppendVarint(binary.AppendVarint(b, o.Atime), o.Mtime)
	return appendQuota(binary.AppendUvarint(b, uint64(o.Called)), o.Quota)
}

func (d *decoder) fill() Fill {
	o := Fill{Ino: d.ino(), Set: TimeMask(d.Byte()), Atime: d.Varint(), Mtime: d.Varint(), Called: d.size(), Quota: d.quota()}
	d.Require(o.Set&^(AtimeSet|MtimeSet) == 0 && o.Called > 0)
	return o
}

// Footprint implements Op.
func (o Fill) Footprint() footprint.Set { return footprint.Set{Written: o.Ino} }
