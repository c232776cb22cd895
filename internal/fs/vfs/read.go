package vfs

import (
	"cmp"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Read fills buf with a file's contents from offset off, and returns the number of bytes, which is
// less than len(buf) only at the end of the file.
//
// If earlier is not nil, Read calls earlier after it has read the current state. earlier returns
// nil, or an older state of the file's shard to read instead. The kernel's cache uses this hook
// while the kernel still has the size from before a truncation.
func (fs *FS) Read(
	ctx index.Scope, h *Handle, off int64, buf []byte, earlier func() index.Reader,
) (length int, err error) {
	f := h.File
	if !h.accessed.Load() && f.Live() && !fs.Atimes.disabled {
		fs.recordDirectRead(ctx, h)
	} else {
		h.accessed.Store(true)
	}
	err = RetryOvertaken(f, func() error {
		length, err = fs.Reads.readOnce(ctx, f, off, buf, earlier)
		return err
	})
	f.mutableState().reads.Add(1)
	if err == nil && length == 0 && f.Live() {
		// If this mount was absent for long, the other mounts may have deleted the file although it
		// is open here. The file then looks empty in its shard. Read the inode, to return ESTALE
		// instead of a false end of file.
		_, _, err = fs.Reads.inode(ctx, f)
	}
	if err == nil || state.KindOf(err) == errs.Lost { // a chunk lacks bytes also if they have expired
		err = cmp.Or(fs.Reads.checkContents(ctx, f), err)
	}
	return length, err
}

func (sr *FileReader) readOnce(ctx index.Scope, f *File, off int64, buf []byte, earlier func() index.Reader) (int, error) {
	r, err := sr.leasedContents(ctx, f, sawNamespace(ctx))
	if err != nil {
		return 0, err
	}
	sub := sr.store.DataShard(f.Ino)
	length, err := sr.readFrom(ctx, r, f, off, buf)
	// The Store does not record a read under a lease as a cause of this mount's later operations.
	// If the lease has ended during the read, the bytes may come from another mount's new write. A
	// crash could then undo that write, and keep what this mount has derived from it. So read
	// again, linearizably.
	if err == nil && index.TimestampOf(r) == hlc.Latest &&
		(!state.IsRemote(sr.store, sub) || sr.leases.Remaining(f.claim(namespace.Contents)) == 0) {
		if r, err = sr.Contents(ctx, f); err != nil {
			return 0, err
		}
		length, err = sr.ReadFile(ctx, r, f.Ino, off, buf)
	}
	if earlier != nil {
		if length < len(buf) && !state.IsRemote(sr.store, sub) {
			// Another mount's truncation may have made this read short. A local replica's state is
			// readable before OnApply has reported the truncation, and until that report, earlier
			// returns nil. The kernel would then pad the short read with zeros, up to its old size.
			// Latest waits for the report.
			_, _ = sr.Latest(ctx, sub)
		}
		if old := earlier(); old != nil {
			r = old
			length, err = sr.ReadFile(ctx, r, f.Ino, off, buf)
		}
	}
	return length, cmp.Or(sr.CheckNotOvertaken(ctx, f, r), err)
}

// readFrom is state.Reader.ReadFile for a result of leasedContents. It needs no request if the mount
// has fetched the file along with other small files of its directory.
func (sr *FileReader) readFrom(ctx index.Scope, r index.Reader, f *File, off int64, buf []byte) (int, error) {
	if f.Live() && index.TimestampOf(r) == hlc.Latest {
		if data, ok := sr.leases.SmallFile(ctx, f.claim(namespace.Contents)); ok {
			return copy(buf, data[min(off, int64(len(data))):]), nil
		}
	}
	return sr.ReadFile(ctx, r, f.Ino, off, buf)
}

// RetryOvertaken calls read, and for a live file repeats the call a few times while read fails with
// errs.Stale. The state that read has chosen may be replaced and garbage-collected before read ends.
//
// RetryOvertaken also repeats the call after errs.Lost. The chunks of a file without a name keep no
// replaced bytes, not even for a read that is under way.
func RetryOvertaken(f *File, read func() error) (err error) {
	for range 3 {
		err = read()
		kind := state.KindOf(err)
		if !f.Live() || kind != errs.Stale && kind != errs.Lost {
			break
		}
	}
	return err
}

// CheckNotOvertaken fails with errs.Stale if f is live, and garbage collection may have deleted extents of f
// in the state r. Such extents look like holes. Call CheckNotOvertaken after reading.
func (sr *FileReader) CheckNotOvertaken(ctx index.Scope, f *File, r index.Reader) error {
	at := index.TimestampOf(r)
	// Garbage collection never deletes the current state, even if an idle group's latest timestamp
	// has expired, or lies before the file's horizon.
	if f.Live() && sr.Overtaken(ctx, f.Ino, at) && !sr.IsCurrent(ctx, sr.store.DataShard(f.Ino), at) {
		return cmp.Or(ctx.ReadErr(), retain.ErrNotRetained(at))
	}
	return ctx.ReadErr()
}

// recordDirectRead updates the atime for a read that RecordFileRead has not preceded, as with mappings and
// O_DIRECT.
func (fs *FS) recordDirectRead(ctx index.Scope, h *Handle) {
	if _, inode, err := fs.Reads.inode(ctx, h.File); err == nil {
		if a, err := fs.Attr(ctx, h.File, &inode); err == nil {
			fs.Atimes.RecordFileRead(h, &a)
		}
	}
}

// Seek is lseek(2) with SEEK_DATA, or with SEEK_HOLE if hole is set. It returns -1 if there is no
// data, or no hole, at or after offset off.
func (sr *FileReader) Seek(ctx index.Scope, f *File, off int64, hole bool) (at int64, err error) {
	err = RetryOvertaken(f, func() error {
		at, err = sr.seekOnce(ctx, f, off, hole)
		return err
	})
	if err != nil {
		return 0, err
	}
	return at, sr.checkContents(ctx, f) // a purged version has no extents, but is no hole
}

func (sr *FileReader) seekOnce(ctx index.Scope, f *File, off int64, hole bool) (int64, error) {
	r, err := sr.Contents(ctx, f)
	if err != nil {
		return 0, err
	}
	seek := seekData
	if hole {
		seek = seekHole
	}
	if a, _ := contents.Stat(r, f.Ino); a.Lost {
		return 0, contents.ErrLost
	}
	at, ok := seek(r, f.Ino, off)
	if !ok {
		at = -1
	}
	return at, cmp.Or(r.Err(), sr.CheckNotOvertaken(ctx, f, r))
}

// LostRanges returns ranges of a file whose bytes were lost with the group of their chunk, from offset
// off on, in ascending order. next is the offset at which to continue, or 0 at the end of the file.
func (sr *FileReader) LostRanges(ctx index.Scope, f *File, off int64) (lost []contents.Part, next int64, err error) {
	err = RetryOvertaken(f, func() error {
		r, err := sr.Contents(ctx, f)
		if err != nil {
			return err
		}
		lost, next, err = sr.store.MissingRanges(ctx, r, f.Ino, off)
		return cmp.Or(sr.CheckNotOvertaken(ctx, f, r), err)
	})
	if err != nil {
		return nil, 0, err
	}
	return lost, next, sr.checkContents(ctx, f)
}

// seekBlock is the granularity of SEEK_DATA and SEEK_HOLE. Extents are byte-granular, but
// applications expect holes to be block-aligned.
const seekBlock = 4096

func blockOf(off int64) int64 { return off &^ (seekBlock - 1) }

// seekData returns the first offset at or after off in a block with data. ok is false if there is
// none.
func seekData(r index.Reader, ino ids.Ino, off int64) (at int64, ok bool) {
	if a, _ := contents.Stat(r, ino); off >= a.Size {
		return 0, false
	}
	at, ok = contents.SeekData(r, ino, blockOf(off))
	return max(off, blockOf(at)), ok
}

// seekHole returns the first offset at or after off in a block without data, or the file size. ok
// is false if off is at or past the end of the file.
func seekHole(r index.Reader, ino ids.Ino, off int64) (at int64, ok bool) {
	a, _ := contents.Stat(r, ino)
	for at = off; off <= at && at < a.Size; { // off <= at detects overflow in the last block
		data, more := contents.SeekData(r, ino, blockOf(at))
		if !more || blockOf(data) > blockOf(at) {
			return at, true
		}
		hole, inside := contents.SeekHole(r, ino, max(data, at))
		if !inside {
			break
		}
		at = max(blockOf(hole+seekBlock-1), blockOf(at)+seekBlock)
	}
	return a.Size, off < a.Size
}
