package maintenance

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/stripe"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

const (
	// chunkPeriod is the pause between two searches for unused ranges of chunks.
	chunkPeriod = time.Second
	// firstAuditDelay is the time from the start of a replica to its first audit of chunks. After a
	// rewind, the chunks of the forgotten operations have expired by then.
	firstAuditDelay = 2 * contents.ChunkTerm
	// The pause after an audit is auditIdleFactor times its duration, within these limits.
	auditIdleFactor = 1000
	minAuditPause   = time.Minute
	maxAuditPause   = 24 * time.Hour
)

func (w *worker) chunkCollector() stripe.Collector {
	return stripe.Collector{Router: w.cfg.Router, Physical: w.Engine.Physical, Scheduler: w.scheduler}
}

// collectsChunks reports whether this node looks after the chunks of the replica's shards.
func (w *worker) collectsChunks() bool {
	return w.IsLeader() && w.cfg.Router.Format() >= dataformat.Striping
}

// runChunkAudits deletes the bytes of chunks that a rewind has left without an owner, until ctx ends.
// The rewind may have been that of any group, so the audits do not wait to hear of one.
func (w *worker) runChunkAudits(ctx context.Context) {
	for pause := firstAuditDelay; w.scheduler.Sleep(ctx, pause) == nil; {
		began := w.scheduler.Instant()
		var owned []ids.Subgroup
		for sub := ids.Subgroup(1); int(sub) <= w.cfg.Shards && w.collectsChunks(); sub++ {
			if w.State(sub) == group.Owned {
				owned = append(owned, sub)
			}
		}
		deleted, err := w.chunkCollector().Audit(ctx, owned...)
		if deleted > 0 {
			w.Logger.Info("deleted data that no file has used since a loss or a restore", "bytes", deleted)
		}
		if err != nil {
			w.Logger.Debug("the audit of chunks will continue later", "reason", err)
		}
		pause = min(max(auditIdleFactor*w.scheduler.Since(began), minAuditPause), maxAuditPause)
	}
}

// runChunkCollector frees the unused ranges of chunks until ctx ends. It does so for the files of the
// shards that this node leads.
func (w *worker) runChunkCollector(ctx context.Context) {
	clean := map[ids.Subgroup]hlc.Timestamp{} // the newest operation when a shard was last found without ranges
	w.scheduler.Every(ctx, chunkPeriod, func() {
		if !w.collectsChunks() {
			return
		}
		for sub := ids.Subgroup(1); int(sub) <= w.cfg.Shards && ctx.Err() == nil; sub++ {
			newest := w.Index.Newest(sub)
			if w.State(sub) != group.Owned || newest == clean[sub] {
				continue
			}
			remaining, err := w.chunkCollector().Collect(ctx, sub)
			if err != nil {
				w.Logger.Debug("chunks will be freed later", "shard", sub, "reason", err)
			}
			if !remaining {
				clean[sub] = newest
			}
		}
	})
}
