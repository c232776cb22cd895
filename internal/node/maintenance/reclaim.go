package maintenance

import (
	"context"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/reclaim"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
)

const (
	// collectPeriod is the pause between two searches for rows that files no longer use.
	collectPeriod = time.Second
	// firstAuditDelay is the time from the start of a replica to its first audit of chunks. After a
	// rewind, the chunks of the forgotten operations have expired by then.
	firstAuditDelay = 2 * contents.ChunkTerm
	// The pause after an audit is auditIdleFactor times its duration, within these limits.
	auditIdleFactor = 1000
	minAuditPause   = time.Minute
	maxAuditPause   = 24 * time.Hour
)

func (w *worker) collector() reclaim.Collector {
	return reclaim.Collector{Router: w.cfg.Router, Physical: w.Engine.Physical}
}

// auditsChunks reports whether this node audits the chunks of the replica's shards.
func (w *worker) auditsChunks() bool {
	return w.IsLeader() && w.cfg.Router.Format() >= dataformat.Striping
}

// runChunkAudits deletes the bytes of chunks that a rewind has left without an owner, until ctx ends.
// The rewind may have been that of any group, so the audits do not wait to hear of one.
func (w *worker) runChunkAudits(ctx context.Context) {
	for pause := firstAuditDelay; w.scheduler.Sleep(ctx, pause) == nil; {
		began := w.scheduler.Instant()
		var owned []ids.Subgroup
		for sub := ids.Subgroup(1); int(sub) <= w.cfg.Shards && w.auditsChunks(); sub++ {
			if w.State(sub) == group.Owned {
				owned = append(owned, sub)
			}
		}
		deleted, err := w.collector().Audit(ctx, owned...)
		if deleted > 0 {
			w.Logger.Info("deleted data that no file has used since a loss or a restore", "bytes", deleted)
		}
		if err != nil {
			w.Logger.Debug("the audit of chunks will continue later", "reason", err)
		}
		pause = min(max(auditIdleFactor*w.scheduler.Since(began), minAuditPause), maxAuditPause)
	}
}

// runCollector prunes garbage and frees the unused ranges of chunks until ctx ends. It does so for the files of the
// shards that this node leads.
func (w *worker) runCollector(ctx context.Context) {
	type shardState struct {
		newest hlc.Timestamp
		format dataformat.Format
	}
	clean := map[ids.Subgroup]shardState{} // when each shard was last found without work
	w.scheduler.Every(ctx, collectPeriod, func() {
		for sub := ids.Subgroup(1); int(sub) <= w.cfg.Shards && w.IsLeader() && ctx.Err() == nil; sub++ {
			current := shardState{w.Index.Newest(sub), w.cfg.Router.Format()}
			if w.State(sub) != group.Owned || current == clean[sub] {
				continue
			}
			remaining, err := w.collector().Collect(ctx, sub)
			if err != nil {
				w.Logger.Debug("unused data will be freed later", "shard", sub, "reason", err)
			}
			if !remaining {
				clean[sub] = current
			}
		}
	})
}
