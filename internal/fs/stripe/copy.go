package stripe

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// PrepareClone returns the Copies that a Clone needs for the first remote extents of its range, at most
// contents.MaxCopies of them. It gives the destination chunks that share the data of the source's chunks.
// The Clone must follow within contents.ChunkTerm. What the Clone does not attach is freed later.
//
// rows is the state of the source's home shard that the Clone reads. past is zero for a copy of the
// current state. Otherwise it has the Source.At and Source.Checked for a group without the namespace.
func (w *Writer) PrepareClone(
	ctx context.Context, rows index.Reader, op contents.Clone, past contents.Source,
) (copies []contents.ChunkCopy, err error) {
	var byShard map[ids.Subgroup][]contents.ChunkRange
	err = index.Read(ctx, func(ctx index.Scope) error {
		byShard = remoteRanges(index.Bind(ctx, rows), op)
		return nil
	})
	if err != nil {
		return nil, err
	}
	subs := slices.Sorted(maps.Keys(byShard))
	made := make([][]contents.ChunkCopy, len(subs))
	failures := make([]error, len(subs))
	all := tasks.Group{Scheduler: w.cfg.Scheduler}
	for i, sub := range subs {
		all.Go(func() { made[i], failures[i] = w.copyRanges(ctx, op, past, byShard[sub]) })
	}
	all.Wait()
	copies = slices.Concat(made...)
	slices.SortFunc(copies, func(a, b contents.ChunkCopy) int { return a.From.Compare(b.From) })
	return copies, cmp.Or(failures...)
}

// remoteRanges returns the ranges of the first remote extents that a Clone copies, by their shards. The
// ranges of a shard are sorted, and adjacent ones are joined.
func remoteRanges(rows index.Reader, op contents.Clone) map[ids.Subgroup][]contents.ChunkRange {
	var all []contents.ChunkRange
	extents := 0
	contents.Map(rows, op.Src, op.SrcOff, op.Len, func(p contents.Piece) bool {
		if p.IsRemote() {
			all = append(all, p.Remote())
		}
		if !p.Hole {
			extents++
		}
		return len(all) < contents.MaxCopies && extents < contents.MaxPieces
	})
	slices.SortFunc(all, contents.ChunkRange.Compare)
	byShard := map[ids.Subgroup][]contents.ChunkRange{}
	for _, r := range all {
		ranges := byShard[r.Chunk.Shard]
		if last := len(ranges) - 1; last >= 0 && ranges[last].Chunk == r.Chunk && ranges[last].End() == r.Off {
			ranges[last].Len += r.Len
		} else {
			byShard[r.Chunk.Shard] = append(ranges, r)
		}
	}
	return byShard
}

// copyRanges copies ranges of one shard into a new chunk, and returns once that is durable (SP1).
func (w *Writer) copyRanges(
	ctx context.Context, op contents.Clone, past contents.Source, ranges []contents.ChunkRange,
) (copies []contents.ChunkCopy, _ error) {
	shard := ranges[0].Chunk.Shard
	if past.At != 0 {
		past.Shard = shard
	}
	open := contents.OpenChunk{Ino: op.Dst, Shard: shard, Quota: op.Quota}
	for _, r := range ranges {
		open.Size += r.Len
	}
	opened, err := w.side().ApplyDurably(ctx, ids.ShardOf(op.Dst, w.router.DataShards()), open.Encode(), nil)
	if err != nil {
		return nil, err
	}
	to := contents.FileRange{Ino: op.Dst}
	to.Chunk = contents.Chunk{Shard: shard, Opened: opened.Timestamp}
	for batch := range slices.Chunk(ranges, contents.MaxRanges) {
		to.Off = to.End()
		to.Len = 0
		for _, r := range batch {
			copies = append(copies, contents.ChunkCopy{
				From: r, To: contents.ChunkRange{Chunk: to.Chunk, Off: to.End(), Len: r.Len},
			})
			to.Len += r.Len
		}
		fill := contents.CopyChunks{Src: op.Src, Ranges: batch, To: to, From: past}
		if _, err := w.side().ApplyDurably(ctx, shard, fill.Encode(), nil); err != nil {
			return nil, err
		}
	}
	return copies, nil
}
