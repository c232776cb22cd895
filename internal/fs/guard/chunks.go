package guard

import (
	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/gateway"
)

// The bytes of a chunk are charged to a quota when a write attaches them. A modified client could
// store bytes and never attach them. So the size of a chunk is reserved when the chunk is opened, and
// the client can write only what it has reserved (GD11). After a refusal, an honest client sends its
// data to the home shard, where reservations do not count. That costs only speed, unless that shard's group is full.

var errUnknownChunk = errs.New(errs.Stale, "the file is not known to have a chunk with that range")

type fileChunk struct {
	ino   ids.Ino
	chunk contents.Chunk
}

// openChunk checks an OpenChunk, and corrects its quota.
func (c *check) openChunk(q gateway.Request, op contents.OpenChunk) ([]byte, error) {
	if int(op.Shard) > c.cfg.Shards {
		return nil, errWrongShard
	}
	inode, err := c.file(q.Sub, op.Ino)
	if err != nil {
		return nil, err
	}
	if err := c.checkReservations(q.Sub, &inode, op.Size); err != nil {
		return nil, err
	}
	op.Quota = inode.Quota
	return op.Encode(), nil
}

// checkReservations fails with errs.OverQuota unless the quotas of a file have room for all their open
// chunks, and for some more bytes. sub is a shard that is up.
func (c *check) checkReservations(sub ids.Subgroup, inode *namespace.Inode, more int64) error {
	if namespace.Refused(c.now.names, inode) {
		return errs.OverQuota
	}
	for id, quota := range namespace.Enclosing(c.now.names, inode.Quota) {
		if !limitsBytes(&quota) {
			continue
		}
		rows, err := c.shard(c.ctx, sub)
		if err != nil {
			return err
		}
		tree := c.treeOf(id, &quota)
		used := c.sumOverShards(sub, rows, func(r index.Reader) int64 { return chargedIn(r, tree) + reservedIn(r, tree) })
		if used+more > allowedBytes(&quota) {
			return errs.OverQuota
		}
	}
	return nil
}

func reservedIn(rows index.Reader, quotas []ids.Quota) (sum int64) {
	for _, id := range quotas {
		sum += contents.Reserved(rows, id)
	}
	return sum
}

// fillChunk checks a WriteChunk or a CopyChunks for the shard sub.
//
// It checks the reservations again from time to time. A client could otherwise open many chunks at
// once, all of which pass the check before the first one counts.
func (c *check) fillChunk(sub ids.Subgroup, r contents.FileRange) error {
	if sub != r.Chunk.Shard {
		return errWrongShard
	}
	inode, err := c.file(ids.ShardOf(r.Ino, c.cfg.Shards), r.Ino)
	if err != nil {
		return err
	}
	if err := c.requireRecorded(r); err != nil {
		return err
	}
	if c.chunkCredit.update(inode.Quota, func(left int64) int64 { return max(left-r.Len, -1) }) >= 0 {
		return nil
	}
	err = c.checkReservations(sub, &inode, 0)
	if err == nil && c.ctx.ReadErr() == nil {
		c.chunkCredit.put(inode.Quota, maxCredit)
	}
	return err
}

// requireRecorded fails unless the home shard knows of a range of a chunk, so that the bytes are
// deleted in the end (SP2 in package stripe). It does not wait for a home shard that is down, because the
// client's other requests to the chunk's group would wait too.
func (c *check) requireRecorded(r contents.FileRange) error {
	key := fileChunk{r.Ino, r.Chunk}
	if r.Off <= c.chunks.get(key)-r.Len {
		return nil
	}
	home := ids.ShardOf(r.Ino, c.cfg.Shards)
	var end int64
	checkUp := func() error { return state.CheckUp(c.cfg.State, home) }
	err := state.Until(c.ctx, c.cfg.Scheduler, checkUp, func(ctx index.Scope) error {
		// The state at the opening is final only once no crash can undo the OpenChunk.
		if _, err := c.cfg.State.ReadAt(ctx, home, r.Chunk.Opened); err != nil {
			return err
		}
		rows, err := c.shard(ctx, home)
		if err == nil {
			end = contents.UnattachedEnd(rows, r.Ino, r.Chunk)
		}
		return err
	})
	if err != nil || r.Off > end-r.Len {
		return errUnknownChunk
	}
	c.chunks.put(key, end)
	return nil
}
