package guard

import (
	"cmp"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/gateway"
)

var (
	errWrongShard = errs.New(errs.Invalid, "the file belongs to another shard")
	errStrayData  = errs.New(errs.Invalid, "the operation takes no data")
)

// dataOp checks an operation on a data shard, and returns its replacement or nil (GD2).
func (c *check) dataOp(q gateway.Request) ([]byte, error) {
	op, err := contents.Decode(q.Op)
	switch {
	case err != nil:
		return nil, err
	case c.cfg.ReadOnly: // GD3
		return nil, errReadOnly
	case q.Size > 0 && !takesData(op):
		return nil, errStrayData
	}
	switch op := op.(type) {
	case contents.Prune:
		return nil, nil
	case contents.Touch: // it skips the files of other shards
		op.Files, err = keepReachable(c, op.Files, func(a contents.Access) ids.Ino { return a.Ino })
		return op.Encode(), err
	case contents.Closed:
		op.Inos, err = keepReachable(c, op.Inos, func(ino ids.Ino) ids.Ino { return ino })
		return op.Encode(), err
	case contents.Fill:
		return nil, c.fill(q, op)
	case contents.SetTimes:
		_, err = c.unleasedFile(q.Sub, op.Ino)
		return nil, err
	case contents.OpenChunk:
		return c.openChunk(q, op)
	case contents.WriteChunk:
		written := contents.ChunkRange{Chunk: op.Chunk, Off: op.Off, Len: int64(q.Size)}
		return nil, c.fillChunk(q.Sub, contents.FileRange{Ino: op.Ino, ChunkRange: written})
	case contents.CopyChunks:
		if err := c.readableSource(op.Src, op.From); err != nil {
			return nil, err
		}
		return nil, c.fillChunk(q.Sub, op.To)
	case contents.Clone:
		if err := c.cloneSource(q.Sub, op); err != nil {
			return nil, err
		}
	}
	return c.write(q, op)
}

// cloneSource checks that a Clone reads its source in the right shard, and that the client may read it.
func (c *check) cloneSource(sub ids.Subgroup, op contents.Clone) error {
	if cmp.Or(op.From.Shard, sub) != ids.ShardOf(op.Src, c.cfg.Shards) {
		return errWrongShard
	}
	return c.readableSource(op.Src, op.From)
}

// readableSource checks that the client may read what an operation copies. It also repeats the client's
// check that the history is retained, on which the replicas rely to stay equal (GD7).
func (c *check) readableSource(src ids.Ino, from contents.Source) error {
	if from.At == 0 {
		if _, err := c.file(ids.ShardOf(src, c.cfg.Shards), src); err != nil && c.confined {
			return err
		}
		return nil
	}
	if from.Checked != 0 {
		if _, err := c.cfg.State.ReadAt(c.ctx, ids.Namespace, from.Checked); err != nil {
			return errs.Wrap(errs.Stale, err, "check the source of a copy")
		}
		if err := c.refresh(); err != nil {
			return err
		}
		if !retain.RulesOf(c.now.names).Readable(src, from.At, retain.Contents) {
			return errs.Stale
		}
	}
	return c.requireAt(src, from.At)
}

func takesData(op contents.Op) bool {
	switch op.(type) {
	case contents.Write, contents.WriteMany, contents.Append, contents.Fill, contents.WriteChunk:
		return contents.AttachmentOf(op).Len == 0
	}
	return false
}

// file returns the inode of a regular file that the client can reach and that belongs to sub.
func (c *check) file(sub ids.Subgroup, ino ids.Ino) (namespace.Inode, error) {
	if sub != ids.ShardOf(ino, c.cfg.Shards) {
		return namespace.Inode{}, errWrongShard
	}
	inode, err := namespace.Stat(c.now.names, ino)
	if err != nil || inode.Type() != namespace.Regular {
		return inode, errUnreachable
	}
	return inode, c.require(ino)
}

// write checks an operation that changes the contents of a file, and corrects its quota.
func (c *check) write(q gateway.Request, op contents.Op) ([]byte, error) {
	ino := op.Footprint().Written
	if ino == 0 {
		return nil, errForbidden
	}
	inode, err := c.unleasedFile(q.Sub, ino)
	if err != nil {
		return nil, err
	}
	charged, ok := withQuota(op, inode.Quota)
	if !ok {
		return nil, nil
	}
	if err := c.checkQuota(q, op, &inode); err != nil {
		return nil, err
	}
	encoded := contents.EncodeLike(charged, q.Op)
	if string(encoded) != string(q.Op) && !c.fresh { // the client may know better
		return nil, errs.Stale
	}
	return encoded, nil
}

// withQuota returns op charged to a quota. ok is false if op adds no data to a file.
func withQuota(op contents.Op, id ids.Quota) (_ contents.Op, ok bool) {
	switch op := op.(type) {
	case contents.Write:
		op.Quota = id
		return op, true
	case contents.WriteMany:
		op.Quota = id
		return op, true
	case contents.Append:
		op.Quota = id
		return op, true
	case contents.Clone:
		op.Quota = id
		return op, true
	}
	return nil, false
}

// Mounts enforce the byte limit of a quota before write(2) returns, and may overshoot it a little.
// The guard only stops a client that ignores the limit, so it allows more than they would.
const (
	quotaSlack        = 16 << 20 // bytes beyond the limit
	quotaSlackDivisor = 4        // in addition, this fraction of the limit
	maxCredit         = 4 << 20  // bytes between two sums of a quota's usage

	refusalSlack = 2 * time.Second // after a history budget has begun to refuse writes
)

// checkQuota fails with errs.OverQuota if op would take a file's quota far beyond its limit, or if a
// history budget refuses the file's writes.
func (c *check) checkQuota(q gateway.Request, op contents.Op, inode *namespace.Inode) error {
	if namespace.Refused(c.now.names, inode) && c.wasRefused(inode) {
		return errs.OverQuota
	}
	return c.checkBytes(q, op, inode.Quota)
}

// wasRefused reports whether a history budget has refused the writes of a file for longer than refusalSlack.
//
// A mount hears of a refusal a little late, and its buffered writes have returned by then. If the guard
// refused those, every program that was writing at that moment would lose a write, and with that write the
// use of its descriptor.
func (c *check) wasRefused(inode *namespace.Inode) bool {
	ctx := index.NewScope(c.ctx) // a failed read must not fail the request
	then, err := c.cfg.State.ReadAt(ctx, ids.Namespace, hlc.FromTime(c.cfg.Now().Add(-refusalSlack)))
	return err != nil || namespace.Refused(then, inode) || ctx.ReadErr() != nil
}

// checkBytes is the part of checkQuota for the limits. id is the file's innermost quota.
func (c *check) checkBytes(q gateway.Request, op contents.Op, id ids.Quota) error {
	for id, quota := range namespace.Enclosing(c.now.names, id) {
		if err := c.checkLimit(q, op, id, &quota); err != nil {
			return err
		}
	}
	return nil
}

// checkLimit is checkBytes for one quota.
func (c *check) checkLimit(q gateway.Request, op contents.Op, id ids.Quota, quota *namespace.Quota) error {
	if !limitsBytes(quota) {
		return nil
	}
	size := int64(q.Size) + contents.AttachmentOf(op).Len
	if clone, ok := op.(contents.Clone); ok {
		size = min(clone.Len, contents.MaxPieces*contents.MaxExtent)
	}
	if c.credit.update(id, func(left int64) int64 { return max(left-size, -1) }) >= 0 {
		return nil
	}
	rows, err := c.shard(c.ctx, q.Sub)
	if err != nil {
		return err
	}
	tree := c.treeOf(id, quota)
	left := allowedBytes(quota) - c.sumOverShards(q.Sub, rows, func(r index.Reader) int64 { return chargedIn(r, tree) })
	if size > left {
		size = c.growth(rows, op, size)
		if size > max(left, 0) {
			return errs.OverQuota
		}
	}
	if c.ctx.ReadErr() == nil {
		c.credit.put(id, min(left-size, maxCredit*int64(len(tree)))) // the sum costs more with each quota
	}
	return nil
}

func limitsBytes(quota *namespace.Quota) bool {
	return quota.Bytes != 0 && quota.Bytes <= retain.Unlimited/2
}

// allowedBytes returns the limit of a quota, with the slack.
func allowedBytes(quota *namespace.Quota) int64 {
	return int64(quota.Bytes + quota.Bytes/quotaSlackDivisor + quotaSlack)
}

// treeOf returns a quota and the quotas inside it.
func (c *check) treeOf(id ids.Quota, quota *namespace.Quota) []ids.Quota {
	if quota.Inner > 0 {
		return namespace.QuotaTrees(c.now.names)[id]
	}
	return []ids.Quota{id}
}

// chargedIn returns the bytes that the rows of a shard charge to some quotas.
func chargedIn(rows index.Reader, quotas []ids.Quota) (sum int64) {
	for _, bytes := range contents.ChargedEach(rows, quotas) {
		sum += bytes
	}
	return sum
}

// sumOverShards adds up what count finds in each data shard, except in those whose group is down. The
// caller has the rows of one shard already.
func (c *check) sumOverShards(known ids.Subgroup, rows index.Reader, count func(index.Reader) int64) int64 {
	sum := count(rows)
	for sub := ids.Subgroup(1); int(sub) <= c.cfg.Shards; sub++ {
		if sub == known {
			continue
		}
		checkUp := func() error { return state.CheckUp(c.cfg.State, sub) }
		_ = state.Until(c.ctx, c.cfg.Scheduler, checkUp, func(ctx index.Scope) error {
			r, err := c.shard(ctx, sub)
			if err == nil {
				sum += count(r)
			}
			return err
		})
	}
	return sum
}

func (c *check) shard(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	if !c.fresh {
		return c.cfg.State.Applied(ctx, sub), nil
	}
	r, err := c.cfg.State.ReadLatest(ctx, sub)
	if err != nil {
		return nil, unavailable(err)
	}
	return r, nil
}

// growth estimates how much of the size bytes that op writes are new. Overwritten bytes are free.
func (c *check) growth(r index.Reader, op contents.Op, size int64) int64 {
	stored := func(r index.Reader, ino ids.Ino, off, length int64) (bytes, end int64) {
		end = contents.Map(r, ino, off, length, func(p contents.Piece) bool {
			if !p.Hole {
				bytes += p.Len
			}
			return c.step()
		})
		return bytes, end
	}
	var parts []contents.Part
	switch op := op.(type) {
	case contents.Write:
		parts = []contents.Part{{Off: op.Off, Len: size}}
	case contents.WriteMany:
		parts = op.Parts
	case contents.Clone:
		parts = []contents.Part{{Off: op.DstOff}}
		if source, err := c.sourceRows(r, op.From); err == nil {
			size, parts[0].Len = stored(source, op.Src, op.SrcOff, op.Len)
		}
	}
	for _, p := range parts {
		old, _ := stored(r, op.Footprint().Written, p.Off, p.Len)
		size -= old
	}
	return max(size, 0)
}

// sourceRows returns the state that a Clone reads. own is that of the shard that it changes.
func (c *check) sourceRows(own index.Reader, from contents.Source) (index.Reader, error) {
	switch {
	case from.At != 0:
		return c.cfg.State.ReadAt(c.ctx, from.Shard, from.At)
	case from.Shard != 0:
		return c.shard(c.ctx, from.Shard)
	}
	return own, nil
}
