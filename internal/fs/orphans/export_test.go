package orphans

import (
	"context"

	"dfs/internal/fs/state"
)

// ReapAndPrune does a whole round, with the garbage of all local shards.
func (r *Reaper) ReapAndPrune(ctx context.Context) {
	r.pruneLocalShards()
	r.runRound(state.AsBackground(ctx))
}
