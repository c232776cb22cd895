package stripe

import (
	"cmp"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A group that is rewound forgets even durable operations, so a home shard and the shards of its
// chunks may no longer agree. This file finds the bytes that a file refers to and no chunk has (SP1).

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
	SortByChunk(pieces)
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
	absent := Subtract(pieces, storedIn(r.router.At(ctx, span.Chunk.Shard, hlc.Latest)))
	if len(absent) == 0 {
		return nil, nil
	}
	state, err := r.stateAt(ctx, span.Chunk.Shard, at)
	if err != nil {
		return nil, err
	}
	return Subtract(absent, storedIn(state)), nil
}

// SortByChunk orders pieces of one file by chunk and offset.
func SortByChunk(pieces []contents.RemotePiece) {
	slices.SortFunc(pieces, func(a, b contents.RemotePiece) int { return a.Compare(b.ChunkRange) })
}

// Subtract returns the parts of pieces that others do not cover. Both lists are of one file,
// and are ordered by chunk and offset. Only the ranges of others count, and not their FileOff.
func Subtract(pieces, others []contents.RemotePiece) (rest []contents.RemotePiece) {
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
