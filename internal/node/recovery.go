package node

import (
	"context"
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/registry"
	"dfs/views"
)

// noteRecovery records since when the survivors of dfs node recover may have missed changes. Nothing has
// happened since they restarted, so the floor of their first view is the last time at which one of them
// was current. It blocks the event loop, because the next view would have a later floor.
func (n *instance) noteRecovery(first views.View) {
	if missed, recovered := n.data.Recovered(); recovered && missed.From == 0 {
		missed.From = first.Floor
		if err := n.data.SetRecovered(missed); err != nil {
			n.engine.Abandon(err)
		}
	}
}

// finishRecovery records that the cluster may have missed the changes in a gap. The survivors of
// dfs node recover cannot tell whether the lost nodes went on without them.
func (n *instance) finishRecovery(ctx context.Context, gap hlc.Gap) error {
	if err := registry.NoteGivenUp(ctx, n.registry); err != nil {
		return err
	}
	missed := retain.Missed{Since: gap.After, Until: gap.Before}
	if err := n.apply(ctx, "note the gap in history", ids.Namespace, missed.Encode()); err != nil {
		return err
	}
	if groups, _ := n.router.Owners(); len(groups) > 1 { // a single log cannot have a name without the writes that preceded a later change
		if err := n.markUnwrittenFiles(ctx, gap); err != nil {
			return err
		}
	}
	if err := n.router.Sync(ctx); err != nil {
		return err
	}
	return n.data.ClearRecovered()
}

// markUnwrittenFiles declares the files lost that were created in a gap and have no contents. A survivor may
// have dropped out of their group earlier than another one did out of the namespace's. The registry of that
// time is lost, so the replica counts as current and its takeover declares no loss.
func (n *instance) markUnwrittenFiles(ctx context.Context, gap hlc.Gap) error {
	var created []ids.Ino
	err := index.Read(ctx, func(ctx index.Scope) error {
		names, err := n.router.ReadLatest(ctx, ids.Namespace)
		if err == nil {
			created = namespace.FilesCreatedIn(names, gap)
		}
		return err
	})
	if err != nil {
		return err
	}
	files := map[ids.Subgroup][]ids.Ino{}
	for _, ino := range created {
		sub := ids.ShardOf(ino, n.data.Shards)
		files[sub] = append(files[sub], ino)
	}
	n.log.Info("looking for files whose contents are lost; this needs the groups of all survivors", "shards", len(files))
	for _, sub := range slices.Sorted(maps.Keys(files)) {
		for inos := range slices.Chunk(files[sub], contents.MaxBatch) {
			if err := n.apply(ctx, "mark files as lost", sub, contents.MarkLost{Inos: inos}.Encode()); err != nil {
				return err
			}
		}
	}
	return nil
}
