package restore

import (
	"bytes"
	"cmp"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/namespace"
	"dfs/namespace/retain"
)

const (
	chunkSize = 128 << 10 // bytes in one read or write of contents that cannot be shared
	// maxCloneAttempts bounds how often a copy is sent in vain, because its check of retention or its
	// copies of chunks came too early.
	maxCloneAttempts = 4
)

// samePiece reports whether two pieces are copies of the same bytes. It ignores their positions in the log,
// which differ between replicas.
func samePiece(a, b contents.Piece) bool {
	return a.Len == b.Len && a.Hole == b.Hole && a.Origin == b.Origin
}

// sameContents reports whether two files are known to have the same bytes. It reads them only if
// their sizes and modification times are equal and they share no data.
func (p *planner) sameContents(old, cur *inodeState) (bool, error) {
	a := &old.contents
	b := &cur.contents
	switch {
	case a.Size != b.Size || a.Bytes != b.Bytes:
		return false, nil
	case a.Bytes == 0, old.ino == cur.ino && a.Ctime == b.Ctime:
		return true, nil
	case slices.EqualFunc(piecesOf(old), piecesOf(cur), samePiece):
		return true, nil
	case old.Mtime != cur.Mtime || !p.user.may(cur, namespace.MayRead):
		return false, nil
	}
	size := min(a.Size, chunkSize)
	x := make([]byte, size)
	y := make([]byte, size)
	for _, s := range []*inodeState{old, cur} { // where only one has data, the other must read as zeros
		for _, r := range dataRanges(s) {
			n, err := p.c.Reads.ReadFile(p.c.Ctx, old.rows, old.ino, r.Off, x[:r.Len])
			if err != nil {
				return false, err
			}
			m, err := p.c.Reads.ReadFile(p.c.Ctx, cur.rows, cur.ino, r.Off, y[:r.Len])
			if err != nil || !bytes.Equal(x[:n], y[:m]) {
				return false, nil // after an error, the file may just have been overwritten
			}
		}
		if a.Bytes == a.Size {
			break
		}
	}
	return true, nil
}

func piecesOf(s *inodeState) (all []contents.Piece) {
	contents.Map(s.rows, s.ino, 0, s.contents.Size, func(p contents.Piece) bool {
		all = append(all, p)
		return true
	})
	return all
}

// dataRanges returns the parts of a file that are not holes, none longer than chunkSize.
func dataRanges(s *inodeState) (all []contents.Part) {
	for _, p := range piecesOf(s) {
		for off, end := p.FileOff, p.FileOff+p.Len; off < end && !p.Hole; {
			if n := len(all) - 1; n < 0 || all[n].Off+all[n].Len != off || all[n].Len == chunkSize {
				all = append(all, contents.Part{Off: off})
			}
			last := &all[len(all)-1]
			more := min(end-off, chunkSize-last.Len)
			last.Len += more
			off += more
		}
	}
	return all
}

// A contentCopy is the progress of one file's contents.
type contentCopy struct {
	*item
	off      int64 // the contents are in place up to here
	size     int64 // of the live file
	attempts int   // consecutive copies that were refused
	begun    bool

	blocked bool // the last copy has met a remote extent, and needs other copies of chunks
	copies  []contents.ChunkCopy
}

func (c *contentCopy) done() bool { return c.off == c.old.contents.Size && c.size == c.off }

// tag makes the first operation on a file start a version.
func (c *contentCopy) tag(op contents.Op) []byte {
	if c.begun {
		return op.Encode()
	}
	c.begun = true
	return contents.Begin(op.Encode())
}

// restoreContents gives files their historical contents. Most need one operation, and the others go
// on in further rounds.
func (r *runner) restoreContents(items []*item) error {
	var left []*contentCopy
	for _, it := range items {
		c := &contentCopy{item: it}
		left = append(left, c)
		if it.cur != nil {
			c.size = contents.MaxSize // a writer may have extended it since the plan
		}
	}
	byGroup := func(a, b *contentCopy) int {
		return cmp.Compare(r.fs.Placer.GroupOf(a.ino), r.fs.Placer.GroupOf(b.ino))
	}
	slices.SortStableFunc(left, byGroup)
	for len(left) > 0 && r.ops.err == nil {
		var check vfs.RetentionCheck
		for _, c := range left {
			switch size := c.old.contents.Size; {
			case c.off == size:
				r.truncate(c, size)
			case c.attempts < maxCloneAttempts:
				r.share(c, &check)
			default:
				r.ops.err = cmp.Or(r.ops.wait(), pathError(c.path, r.copyBytes(c)))
			}
		}
		_ = r.ops.wait()
		left = slices.DeleteFunc(left, (*contentCopy).done)
	}
	for _, it := range items {
		r.fs.ReportClosed(it.ino)
	}
	return r.ops.err
}

func (r *runner) truncate(c *contentCopy, size int64) {
	sub := r.store.DataShard(c.ino)
	r.ops.submit(sub, c.tag(contents.Truncate{Ino: c.ino, Size: size}), nil, func(res state.Result, err error) error {
		if err == nil {
			c.size, err = contents.DecodeOffset(res.Body)
		}
		return pathError(c.path, err)
	})
}

// share submits a Clone of the rest of a file.
func (r *runner) share(c *contentCopy, check *vfs.RetentionCheck) {
	first := !c.begun
	finish := func(res state.Result, err error) error {
		var length int64
		switch state.KindOf(err) {
		case errs.OK:
			if length, err = contents.DecodeLength(res.Body); err == nil && length == 0 {
				err = retain.ErrNotRetained(c.old.at)
			}
			c.size = max(c.size, c.off+length)
			c.off += length
			c.attempts = 0
		case errs.CrossDevice:
			c.attempts++
			c.blocked = true
			c.begun = !first
			err = nil
		case errs.Stale:
			c.attempts++
			c.begun = !first
			err = nil
		}
		return pathError(c.path, err)
	}
	op, err := r.nextClone(c, check)
	if state.KindOf(err) == errs.CrossDevice {
		c.attempts = maxCloneAttempts
		return
	}
	if err != nil {
		r.ops.err = cmp.Or(r.ops.err, finish(state.Result{}, err))
		return
	}
	r.ops.submit(r.store.DataShard(c.ino), c.tag(op), nil, finish)
}

// nextClone returns the Clone of the rest of a file. It fails with errs.CrossDevice if the data cannot be shared.
func (r *runner) nextClone(c *contentCopy, check *vfs.RetentionCheck) (op contents.Clone, err error) {
	op = contents.Clone{
		Src: c.old.ino, SrcOff: c.off, Dst: c.ino, DstOff: c.off, Len: c.old.contents.Size - c.off,
		Quota: c.want.quota, Copies: c.copies,
	}
	op.From, err = r.fs.Cloner.Source(r.c.Ctx, c.old.ino, c.old.at, c.ino, check)
	if err == nil && c.blocked {
		err = r.fs.Cloner.Prepare(r.c.Ctx, c.old.rows, &op, check)
		c.copies = op.Copies
		c.blocked = false
	}
	return op, err
}

// copyBytes copies a file whose data cannot be shared. It writes nothing that it has not found to
// be retained after reading it.
func (r *runner) copyBytes(c *contentCopy) error {
	const window = 32 // writes in flight
	source := history.Node{Kind: history.Historical, Ino: c.old.ino, At: c.old.at}
	retained := func(err error) error {
		return r.history.CheckContentsRetained(r.c.Ctx, source, err)
	}
	ranges := dataRanges(c.old)
	buf := make([]byte, chunkSize)
	if err := retained(nil); err != nil {
		return err
	}
	for c.size > 0 && r.ops.err == nil {
		r.truncate(c, 0)
		_ = r.ops.wait()
	}
	for i, part := range ranges {
		n, err := r.reads.ReadFile(r.c.Ctx, c.old.rows, c.old.ino, part.Off, buf[:part.Len])
		if err = retained(err); err != nil || r.ops.err != nil {
			_ = r.ops.wait()
			return err
		}
		op := contents.Write{Ino: c.ino, Off: part.Off, Quota: c.want.quota}
		r.ops.submit(r.store.DataShard(c.ino), c.tag(op), buf[:n], failure(c.path))
		r.reply.Copied += int64(n)
		if i%window == window-1 {
			_ = r.ops.wait()
		}
	}
	// the next round sets the size
	c.off = c.old.contents.Size
	c.size = contents.MaxSize
	return nil
}
