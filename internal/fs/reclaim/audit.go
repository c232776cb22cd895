package reclaim

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// auditTimeout bounds the audit of one file, whose home shard may go down meanwhile.
const auditTimeout = 10 * time.Minute

// Audit deletes the bytes of the expired chunks in some shards that their files neither use nor have
// recorded as unattached (SP2), and returns their number. It finds none unless a group has been rewound, and
// so has forgotten even durable operations, or the cluster has been restored from a backup. If a file cannot
// be checked, Audit goes on with the others, and also returns the error.
//
// Audit reads all extents of the files that have chunks in the shards, so it should run rarely.
func (c Collector) Audit(ctx context.Context, subs ...ids.Subgroup) (deleted int64, _ error) {
	shardsOf := map[ids.Ino][]ids.Subgroup{}
	err := index.Read(ctx, func(ctx index.Scope) error {
		for _, sub := range subs {
			for ino := range contents.ChunkOwners(c.Router.At(ctx, sub, hlc.Latest), 0) {
				shardsOf[ino] = append(shardsOf[ino], sub)
			}
		}
		return nil
	})
	for _, ino := range slices.Sorted(maps.Keys(shardsOf)) {
		bytes, failure := c.auditFile(ctx, ino, shardsOf[ino])
		deleted += bytes
		err = cmp.Or(err, failure, ctx.Err())
	}
	return deleted, err
}

// auditFile is Audit for the chunks of one file. Most files need no operation.
func (c Collector) auditFile(ctx context.Context, ino ids.Ino, subs []ids.Subgroup) (deleted int64, _ error) {
	home := ids.ShardOf(ino, c.Router.DataShards())
	if err := stripe.CheckUp(c.Router, home); err != nil {
		return 0, err
	}
	ctx, cancel := c.Router.Scheduler().WithTimeout(ctx, auditTimeout)
	defer cancel()
	suspects, err := c.findLeaked(ctx, ino, subs, hlc.Latest, c.Physical())
	if err != nil || len(suspects) == 0 {
		return 0, err
	}
	at, err := c.barrier(ctx, home)
	if err != nil {
		return 0, err
	}
	leaked, err := c.findLeaked(ctx, ino, subs, at, at)
	if err != nil {
		return 0, err
	}
	ranges := make([]contents.UnattachedRange, len(leaked)) // nobody knows their end times
	for i, piece := range leaked {
		ranges[i].FileRange = contents.FileRange{Ino: ino, ChunkRange: piece.ChunkRange}
	}
	punched, err := c.punch(ctx, ranges)
	for _, r := range punched {
		deleted += r.Len
	}
	return deleted, err
}

// findLeaked returns the ranges of a file's chunks in some shards that the home shard does not know at a
// timestamp, and whose chunks expire before now.
func (c Collector) findLeaked(
	ctx context.Context, ino ids.Ino, subs []ids.Subgroup, at, now hlc.Timestamp,
) (leaked []contents.RemotePiece, err error) {
	var stored, known []contents.RemotePiece
	add := func(r contents.ChunkRange) bool {
		known = append(known, contents.RemotePiece{ChunkRange: r})
		return true
	}
	err = index.Read(ctx, func(ctx index.Scope) error {
		for _, sub := range subs {
			contents.ChunkRanges(c.Router.At(ctx, sub, hlc.Latest), sub, ino, ino+1, func(r contents.FileRange) bool {
				stored = append(stored, contents.RemotePiece{ChunkRange: r.ChunkRange})
				return true
			})
		}
		rows := c.Router.At(ctx, ids.ShardOf(ino, c.Router.DataShards()), at)
		contents.RemoteRanges(rows, ino, add)
		contents.Unattached(rows, ino, ino+1, func(u contents.UnattachedRange) bool { return add(u.ChunkRange) })
		if at == hlc.Latest {
			return nil
		}
		// An extent that garbage collection has deleted during the read would make its bytes look leaked.
		if err := c.Router.PeekLatest(ctx, ids.Namespace); err != nil {
			return err
		}
		if retain.RulesOf(c.Router.At(ctx, ids.Namespace, hlc.Latest)).Overtaken(ino, at) {
			return retain.ErrNotRetained(at)
		}
		return nil
	})
	stripe.SortByChunk(stored)
	stripe.SortByChunk(known)
	leaked = stripe.Subtract(stored, known)
	return slices.DeleteFunc(leaked, func(p contents.RemotePiece) bool { return p.Chunk.Expires() >= now }), err
}
