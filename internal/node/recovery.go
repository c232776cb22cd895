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
	"dfs/shards/group"
	"dfs/shards/registry"
	"dfs/views"
)

// examineReplicas sets n.evidence, if the survivors of dfs node recover have yet to amend the registry. It precedes
// the opening of the disks.
func (n *instance) examineReplicas() {
	if !n.data.MustAmend() {
		return
	}
	n.log.Info("examining the replicas on the disks")
	var unreadable []ids.Group
	n.evidence, unreadable = n.data.Evidence()
	if len(unreadable) > 0 {
		n.log.Warn("cannot read some replicas; their groups may continue from older copies", "groups", unreadable)
	}
}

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

// hostReplicas runs the replicas of the groups other than the root until ctx ends. After dfs node recover it first
// waits for the other survivors (AR10).
func (n *instance) hostReplicas(ctx context.Context) {
	if n.placement.AwaitRecords(ctx) != nil {
		return
	}
	if n.evidence != nil { // after a restart, the node need not wait again
		if err := n.data.SetAmended(); err != nil {
			n.engine.Abandon(err)
			return
		}
	}
	n.host.Run(ctx)
}

// finishRecovery records that the cluster may have missed the changes in a gap. The survivors of
// dfs node recover cannot tell whether the lost nodes went on without them. senders are those that the groups know.
func (n *instance) finishRecovery(ctx context.Context, gap hlc.Gap, senders group.Senders) error {
	if err := registry.NoteGivenUp(ctx, n.registry); err != nil {
		return err
	}
	if err := n.reserveSenders(ctx, senders); err != nil {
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

// reserveSenders gives the registry what the groups remember of nodes and clients. Otherwise a new sender could get
// an ID and an incarnation that the groups know. They would take its operations for repetitions, and report success
// without applying them.
func (n *instance) reserveSenders(ctx context.Context, senders group.Senders) (err error) {
	for _, id := range slices.Sorted(maps.Keys(senders)) {
		if id.IsClient() {
			err = n.clients.server.Reserve(ctx, id, senders[id])
		} else {
			err = n.reserveNode(ctx, id, senders[id])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// reserveNode is reserveSenders for one node. A node that is not in the cluster gets a fence for all its
// incarnations, because the root group's log may have lost their claims (RT18).
func (n *instance) reserveNode(ctx context.Context, id ids.NodeID, s group.Sender) error {
	fence := group.Fence{Origin: id, Mount: s.Fenced}
	if !slices.Contains(n.engine.Members(), id) {
		fence.Mount = max(s.Fenced, s.Incarnation)
		if err := n.members.ReserveIDs(ctx, id); err != nil {
			return err
		}
	}
	return registry.Fences{Client: n.registry}.Raise(ctx, fence)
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
