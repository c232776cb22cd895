package stripe

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// A group that is rewound forgets even durable operations, so a home shard and the shards of its
// chunks may no longer agree. This file finds both kinds of difference. Reader.Missing finds the bytes
// that a file refers to and no chunk has (SP1). Collector.Audit deletes the bytes that a chunk has and
// nothing refers to (SP2).

// missingPieces is the number of extents and holes that one call of Missing examines.
const missingPieces = 1024

// Missing returns the ranges of a file whose bytes their chunks lack, in ascending order. It examines a
// part of the file from offset off on. next is where that part ends, or 0 at the end of the file.
//
// state is a state of the file's home shard at a fixed timestamp. As for Read, the caller must check
// afterwards that the state is still retained.
func (r *Reader) Missing(
	ctx index.Scope, state index.Reader, ino ids.Ino, off int64,
) (missing []contents.Part, next int64, _ error) {
	var pieces []contents.RemotePiece
	left := missingPieces
	examined := contents.Map(state, ino, off, contents.MaxSize, func(p contents.Piece) bool {
		if p.IsRemote() {
			pieces = append(pieces, contents.RemotePiece{FileOff: p.FileOff, ChunkRange: p.Remote()})
		}
		left--
		return left > 0
	})
	if left == 0 {
		next = off + examined
	}
	sortByChunk(pieces)
	for len(pieces) > 0 {
		count := 1
		for count < len(pieces) && pieces[count].Chunk == pieces[0].Chunk {
			count++
		}
		absent, err := r.missingInChunk(ctx, ino, pieces[:count], index.TimestampOf(state))
		if err != nil {
			return nil, 0, err
		}
		for _, piece := range absent {
			missing = append(missing, contents.Part{Off: piece.FileOff, Len: piece.Len})
		}
		pieces = pieces[count:]
	}
	slices.SortFunc(missing, func(a, b contents.Part) int { return cmp.Compare(a.Off, b.Off) })
	return missing, next, cmp.Or(ctx.ReadErr(), state.Err())
}

// missingInChunk returns the parts of some pieces of one chunk that readChunks would not find for a
// state of the home shard at a timestamp.
func (r *Reader) missingInChunk(
	ctx index.Scope, ino ids.Ino, pieces []contents.RemotePiece, at hlc.Timestamp,
) ([]contents.RemotePiece, error) {
	span := pieces[0].ChunkRange
	span.Len = pieces[len(pieces)-1].End() - span.Off
	storedIn := func(state index.Reader) (stored []contents.RemotePiece) {
		contents.MapChunk(state, ino, span, func(p contents.Piece) bool {
			if !p.Hole {
				found := contents.ChunkRange{Chunk: span.Chunk, Off: p.FileOff, Len: p.Len}
				stored = append(stored, contents.RemotePiece{ChunkRange: found})
			}
			return true
		})
		return stored
	}
	absent := subtract(pieces, storedIn(r.router.At(ctx, span.Chunk.Shard, hlc.Latest)))
	if len(absent) == 0 {
		return nil, nil
	}
	state, err := r.stateAt(ctx, span.Chunk.Shard, at)
	if err != nil {
		return nil, err
	}
	return subtract(absent, storedIn(state)), nil
}

func sortByChunk(pieces []contents.RemotePiece) {
	slices.SortFunc(pieces, func(a, b contents.RemotePiece) int { return a.Compare(b.ChunkRange) })
}

// subtract returns the parts of pieces that others do not cover. Both lists are of one file,
// and are ordered by chunk and offset. Only the ranges of others count, and not their FileOff.
func subtract(pieces, others []contents.RemotePiece) (rest []contents.RemotePiece) {
	for _, piece := range pieces {
		for piece.Len > 0 {
			for len(others) > 0 && endsBefore(others[0].ChunkRange, piece.ChunkRange) {
				others = others[1:]
			}
			front := piece
			switch {
			case len(others) == 0 || others[0].Chunk != piece.Chunk:
				rest = append(rest, front)
			case others[0].Off > piece.Off:
				front.Len = min(piece.Len, others[0].Off-piece.Off)
				rest = append(rest, front)
			default:
				front.Len = min(piece.Len, others[0].End()-piece.Off)
			}
			piece.FileOff += front.Len
			piece.Off += front.Len
			piece.Len -= front.Len
		}
	}
	return rest
}

// endsBefore reports whether all of a comes before the first byte of b.
func endsBefore(a, b contents.ChunkRange) bool {
	return a.Chunk.Opened < b.Chunk.Opened || a.Chunk.Opened == b.Chunk.Opened && a.End() <= b.Off
}

// Audit deletes the bytes of the expired chunks in some shards that their files neither use nor have
// recorded as unattached, and returns their number. It finds none unless a group has been rewound, or the
// cluster has been restored from a backup. If a file cannot be checked, Audit goes on with the others,
// and also returns the error.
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
	if isDown(c.Router, home) {
		return 0, errDown(home)
	}
	ctx, cancel := c.Scheduler.WithTimeout(ctx, auditTimeout)
	defer cancel()
	suspects, err := c.findStray(ctx, ino, subs, hlc.Latest, c.Physical())
	if err != nil || len(suspects) == 0 {
		return 0, err
	}
	at, err := c.barrier(ctx, home)
	if err != nil {
		return 0, err
	}
	stray, err := c.findStray(ctx, ino, subs, at, at)
	if err != nil {
		return 0, err
	}
	ranges := make([]contents.FileRange, len(stray))
	for i, piece := range stray {
		ranges[i] = contents.FileRange{Ino: ino, ChunkRange: piece.ChunkRange}
	}
	punched, err := c.punch(ctx, ranges)
	for _, r := range punched {
		deleted += r.Len
	}
	return deleted, err
}

// findStray returns the ranges of a file's chunks in some shards that the home shard does not know at a
// timestamp, and whose chunks expire before now.
func (c Collector) findStray(
	ctx context.Context, ino ids.Ino, subs []ids.Subgroup, at, now hlc.Timestamp,
) (stray []contents.RemotePiece, err error) {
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
		contents.Unattached(rows, ino, ino+1, func(r contents.FileRange) bool { return add(r.ChunkRange) })
		if at == hlc.Latest {
			return nil
		}
		// An extent that garbage collection has deleted during the read would make its bytes look stray.
		if err := c.Router.PeekLatest(ctx, ids.Namespace); err != nil {
			return err
		}
		if retain.RulesOf(c.Router.At(ctx, ids.Namespace, hlc.Latest)).Overtaken(ino, at) {
			return retain.ErrNotRetained(at)
		}
		return nil
	})
	sortByChunk(stored)
	sortByChunk(known)
	stray = subtract(stored, known)
	return slices.DeleteFunc(stray, func(p contents.RemotePiece) bool { return p.Chunk.Expires() >= now }), err
}
