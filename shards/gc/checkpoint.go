package gc

import (
	"slices"

	"dfs/internal/leaf/ids"
	"dfs/shards/internal/logmeta"
)

// checkpoint tracks the copy of the index that stands in for dropped records (G12). A checkpoint
// must not contain operations that could still be truncated, so a new one is installed only after
// all members have persisted its contents.
type checkpoint struct {
	upTo ids.Version // the installed checkpoint covers at least this version

	// install is set while a new checkpoint is pending. The index advanced while it was copied, so
	// its last version lies in [atLeast, atMost].
	install         func(upTo ids.Version) error
	atLeast, atMost ids.Version
}

// ForgetCheckpoint tells the collector that the owner has removed the installed checkpoint. The next
// garbage collection makes a new one. It does not block.
func (c *Collector) ForgetCheckpoint() { c.checkpointLost.Store(true) }

// prepareCheckpoint copies the index if the installed checkpoint does not cover an expired segment.
func (g *Run) prepareCheckpoint() (err error) {
	c := &g.checkpoint
	if g.checkpointLost.Swap(false) {
		c.upTo = 0
	}
	uncovered := func(segment uint64) bool { return g.expired(segment) && !g.checkpointed(segment) }
	if g.cfg.Checkpoint == nil || c.install != nil || !slices.ContainsFunc(g.segments, uncovered) {
		return nil
	}
	if _, err := g.cfg.Log.Sync(); err != nil {
		return err
	}
	c.atLeast = logmeta.LastVersion(g.cfg.Index)
	c.install, err = g.cfg.Checkpoint()
	c.atMost = logmeta.LastVersion(g.cfg.Index)
	return err
}

// installCheckpoint installs the pending checkpoint if all members have persisted its contents.
func (g *Run) installCheckpoint() error {
	pending := g.checkpoint
	if pending.install == nil || g.cfg.Durable().Version < pending.atMost {
		return nil
	}
	g.checkpoint = checkpoint{} // after a failure, neither checkpoint is known to exist
	if err := pending.install(pending.atMost); err != nil {
		return err
	}
	g.checkpoint.upTo = pending.atLeast
	return nil
}

// checkpointed reports whether the installed checkpoint covers all operations of a segment.
func (g *Run) checkpointed(segment uint64) bool {
	return slices.Contains(g.cfg.Log.Compactable(g.checkpoint.upTo), segment)
}
