package maintenance

import (
	"context"
	"time"

	"dfs/internal/fs/stripe"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/group"
)

// chunkPeriod is the pause between two searches for unused ranges of chunks.
const chunkPeriod = time.Second

// runChunkCollector frees the unused ranges of chunks until ctx ends. It does so for the files of the
// shards that this node leads.
func (w *worker) runChunkCollector(ctx context.Context) {
	collector := stripe.Collector{Router: w.cfg.Router, Physical: w.Engine.Physical}
	clean := map[ids.Subgroup]hlc.Timestamp{} // the newest operation when a shard was last found without ranges
	tasks.Every(ctx, chunkPeriod, func() {
		if !w.IsLeader() || w.cfg.Router.Format() < dataformat.Striping {
			return
		}
		for sub := ids.Subgroup(1); int(sub) <= w.cfg.Shards && ctx.Err() == nil; sub++ {
			newest := w.Index.Newest(sub)
			if w.State(sub) != group.Owned || newest == clean[sub] {
				continue
			}
			remaining, err := collector.Collect(ctx, sub)
			if err != nil {
				w.Logger.Debug("chunks will be freed later", "shard", sub, "reason", err)
			}
			if !remaining {
				clean[sub] = newest
			}
		}
	})
}
