package fusefs

import (
	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// onApply passes an applied operation to the components. It must not block or read state.
func (f *filesystem) onApply(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	if op == nil {
		f.onMissedOps(sub)
		return
	}
	remote, own := vfs.IsRemote(f.store, sub), origin == f.store.Self()
	if remote && !own {
		f.attrLeases.advance(sub) // there was no OnAcknowledge
	}
	f.twins.onApply(sub, op)
	f.follower.onApply(sub, origin, op)
	if sub == ids.Namespace {
		f.onNamespaceOp(op, remote)
	} else if !own { // the kernel's cache already has local writes
		f.onRemoteDataOp(sub, origin, at, op)
	}
	if f.notifier != nil {
		f.notifier.onApply(sub, origin, op)
	}
}

func (f *filesystem) onNamespaceOp(op []byte, remote bool) {
	f.reads.MarkAvailable()
	f.history.NamespaceChanged()
	f.locks.onApply(op)
	if namespace.IsPurge(op) {
		vfs.Poke(f.purged)
	}
	if namespace.ChangesFlags(op) || namespace.ChangesQuotas(op) {
		f.ruleChanges.Add(1)
		f.quotas.reset()
	}
	if !remote { // otherwise the reaper polls
		f.reaper.poke() // op may have created an orphan; a scan is cheaper than decoding every op
	}
}

// onRemoteDataOp handles another node's operation on a data shard.
func (f *filesystem) onRemoteDataOp(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, encoded []byte) {
	op, err := contents.Decode(encoded)
	if err != nil {
		return
	}
	if ino := contents.WrittenInode(op); ino != 0 {
		if n := f.nodes.findLive(ino); n != nil {
			_, truncated := op.(contents.Truncate)
			f.pages.recordRemoteChange(n, at, truncated)
			f.writeback.markShared(n)
		}
		f.pages.markStaleAt(ino, at)
		if vfs.IsRemote(f.store, sub) { // it reports no closes, so any write may be a run's last
			f.closes.onRemoteClose([]ids.Ino{ino})
		}
	}
	switch op := op.(type) {
	case contents.Closed:
		f.closes.onRemoteClose(op.Inos)
	case contents.Truncate, contents.Drop:
		if origin.IsClient() || !f.store.Local() { // the origin may have no replica
			f.reaper.schedulePurge(sub)
		}
	}
}

// onMissedOps discards what the mount has derived from a subgroup, in which anything may have
// changed (U28). The Store has also forgotten which keys the mount has read. The components read
// them again as they recover.
func (f *filesystem) onMissedOps(sub ids.Subgroup) {
	f.attrLeases.advance(sub)
	if f.notifier != nil {
		f.notifier.onMissedOps(sub)
	}
	if sub == ids.Namespace {
		f.walks.changes.Add(1)
		f.history.NamespaceChanged()
		f.ruleChanges.Add(1)
		f.quotas.reset()
		f.locks.wakeWaiters()
		vfs.Poke(f.follower.missed)
		vfs.Poke(f.purged)
		f.reaper.poke()
		return
	}
	for _, n := range f.handles.liveFiles() { // the next open revalidates the other files
		if f.store.DataShard(n.ino) == sub {
			f.onMissedWrites(n)
		}
	}
}

// onMissedWrites handles an open file that other nodes may have changed in any way.
func (f *filesystem) onMissedWrites(n *node) {
	n.mutableFile().remote.missed.Add(1)
	f.writeback.markShared(n)
	f.pages.markStale(n.ino)
	f.closes.onRemoteClose([]ids.Ino{n.ino})
}

// onOwnInodeChange makes this mount's next write respect an operation that it has submitted for an
// inode. A remote namespace may report the operation too late for that.
func (f *filesystem) onOwnInodeChange(op []byte) {
	if vfs.IsRemote(f.store, ids.Namespace) {
		f.attrLeases.advance(ids.Namespace)
		f.onNamespaceOp(op, true)
	}
}
