package vfs

import (
	"sync/atomic"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// A ChangeCounter counts the operations that may have changed the state. The zero value is ready to
// use.
//
// Suppose that a request reads a file's size, an operation then changes the size and invalidates
// the caches, and the request finally caches the old size. Nothing would invalidate that entry. So
// a request takes the count before it reads, and must not cache the result if the count has
// advanced.
type ChangeCounter struct{ names, data atomic.Uint64 }

// A ChangeCount is the count for the namespace, and that for all data shards.
type ChangeCount struct{ Names, Data uint64 }

// Current returns the current count. Call it before reading what is to be cached.
func (c *ChangeCounter) Current() ChangeCount { return ChangeCount{c.names.Load(), c.data.Load()} }

// Advance counts a change to a subgroup.
func (c *ChangeCounter) Advance(sub ids.Subgroup) {
	if sub == ids.Namespace {
		c.names.Add(1)
	} else {
		c.data.Add(1)
	}
}

// OnAcknowledge must be called from Events.OnAcknowledge, before the kernel's warranties are revoked.
func (fs *FS) OnAcknowledge(sub ids.Subgroup) { fs.Changes.Advance(sub) }

// OnApply must be called from Events.OnApply, before the kernel's caches are invalidated.
func (fs *FS) OnApply(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte) {
	if op == nil {
		fs.onMissedOps(sub)
		return
	}
	remote := state.IsRemote(fs.store, sub)
	own := origin == fs.store.Self()
	if sub == ids.Namespace && namespace.IsLeaseOp(op) {
		return
	}
	if sub == ids.Namespace && locks.IsLockNote(op) {
		fs.Locks.OnNote(op)
		return
	}
	if remote {
		// A remote subgroup calls OnAcknowledge only for this mount's operations, and even a read
		// after that call may have missed op. So count op now.
		fs.Changes.Advance(sub)
	}
	if sub == ids.Namespace {
		fs.onNamespaceOp(op, remote)
	} else if !own {
		fs.onRemoteDataOp(sub, at, op)
	}
}

func (fs *FS) onNamespaceOp(op []byte, remote bool) {
	fs.Reads.MarkAvailable()
	if fs.cfg.OnNamespace != nil {
		fs.cfg.OnNamespace(op)
	}
	fs.Locks.OnApply(op)
	if namespace.ChangesFlags(op) || namespace.ChangesQuotas(op) || namespace.GrantsCapabilities(op) {
		fs.rules.changes.Add(1)
		fs.Quotas.Reset()
	}
	// op may have created or waived an orphan, and a round is cheaper than decoding every op. A remote
	// namespace reports too few operations for that, so the reaper polls.
	if !remote || namespace.IsAnnounce(op) {
		fs.Reaper.Poke()
	}
}

// onRemoteDataOp handles another node's operation on a data shard.
func (fs *FS) onRemoteDataOp(sub ids.Subgroup, at hlc.Timestamp, encoded []byte) {
	op, err := contents.Decode(encoded)
	if err != nil {
		return
	}
	if f := fs.files.find(op.Footprint().Written); f != nil {
		runs := &f.mutableState().runs
		runs.onOtherWrite(at)
		if state.IsRemote(fs.store, sub) { // a remote shard reports no closes, so any write may be a run's last
			runs.onOtherClose()
		}
	}
	switch op := op.(type) {
	case contents.Closed:
		for _, ino := range op.Inos {
			fs.onOtherClose(ino)
		}
	case contents.Write:
		if op.Closes {
			fs.onOtherClose(op.Ino)
		}
	}
}

// onOtherClose handles the close of a file by a writer that has no handle here.
func (fs *FS) onOtherClose(ino ids.Ino) {
	if f := fs.files.find(ino); f != nil {
		f.mutableState().runs.onOtherClose()
	}
}

// onMissedOps is called when anything in a subgroup may have changed, for example after the Store
// has switched to another replica. It discards what the mount has derived from the subgroup. The
// Store has also forgotten which keys the mount has read, so the components must read their keys
// again to get further reports (U28).
func (fs *FS) onMissedOps(sub ids.Subgroup) {
	fs.Changes.Advance(sub)
	if sub != ids.Namespace {
		for _, f := range fs.files.files() {
			if fs.store.DataShard(f.Ino) == sub && f.InRun() {
				f.mutableState().runs.ended.Add(1) // another mount may have written and closed f
			}
		}
		return
	}
	if fs.cfg.OnNamespace != nil {
		fs.cfg.OnNamespace(nil)
	}
	fs.rules.changes.Add(1)
	fs.Quotas.Reset()
	fs.Locks.OnMissedOps()
	fs.Reaper.Poke()
}

// onOwnInodeChange makes this mount's next write respect the mount's own change of an inode. For
// example, a write just after chattr +i must fail. A remote namespace may report the operation only
// after that write has begun.
func (fs *FS) onOwnInodeChange(op []byte) {
	if state.IsRemote(fs.store, ids.Namespace) {
		fs.Changes.Advance(ids.Namespace)
		fs.onNamespaceOp(op, true)
	}
}

// Bypassed handles an operation of this mount that has taken effect without the kernel's knowledge.
// It does not block.
//
// The kernel normally updates its caches from the reply to its own request. It cannot do so for the
// operations of a command such as dfs restore, nor if a killed caller's request has returned an
// error and then takes effect. Bypassed treats such an operation like the operation of another
// node.
func (fs *FS) Bypassed(sub ids.Subgroup, at hlc.Timestamp, op []byte) {
	if sub == ids.Namespace {
		fs.onOwnInodeChange(op)
	} else {
		fs.onRemoteDataOp(sub, at, op)
	}
	fs.kernel.Bypassed(sub, at, op)
}
