package fsmachine

import (
	"slices"

	"dfs/internal/fs/budget"
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/shards/statemachine"
)

// Machine is the filesystem's statemachine.Machine. All of its state is in the index.
type Machine struct{}

// Apply executes an operation on the namespace, on a stream or on file contents.
func (Machine) Apply(
	f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	if sub == ids.Namespace {
		return namespace.Apply(f, w, at, op)
	}
	if streams.IsOp(op) {
		return streams.Apply(f, w, at, op, streams.DataRef(data))
	}
	return contents.Apply(f, w, at, op, contents.DataRef(data))
}

// Validate fails unless op is an operation of format f for the namespace, a stream or file contents.
func (Machine) Validate(f dataformat.Format, sub ids.Subgroup, op []byte) error {
	if sub == ids.Namespace {
		return namespace.Validate(f, op)
	}
	if streams.IsOp(op) {
		return streams.Validate(f, op)
	}
	return contents.Validate(f, op)
}

// References reports the data of every extent and every stream in a data shard. It omits the
// files that are purged entirely, whose extents exist for as long as a node may have them open.
func (Machine) References(
	x *index.Index, names index.Reader, sub ids.Subgroup, fn func(statemachine.DataRef) error,
) error {
	if sub == ids.Namespace { // its keys have the same prefixes as extents and streams, but refer to no data
		return nil
	}
	err := streams.References(x, sub, func(ref streams.DataRef) error { return fn(statemachine.DataRef(ref)) })
	if err != nil {
		return err
	}
	isPurged := purgeFinder(names)
	return contents.References(x, sub, 0, func(e contents.Extent) error {
		if isPurged(e.Ino) {
			return nil
		}
		return fn(statemachine.DataRef(e.Data()))
	})
}

// purgeFinder returns a function that reports whether a file's current contents are purged. The
// function is fast for runs of calls with the same inode.
func purgeFinder(names index.Reader) func(ids.Ino) bool {
	purges := retain.Purges(names)
	last := ids.Ino(0)
	purged := false
	return func(ino ids.Ino) bool {
		if purges > 0 && ino != last {
			last = ino
			purged = retain.RulesOf(names).Purged(ino, hlc.Latest)
		}
		return purged
	}
}

// IsMessage reports whether op belongs to a stream (FM2).
func (Machine) IsMessage(sub ids.Subgroup, op []byte) bool {
	return sub != ids.Namespace && streams.IsOp(op)
}

// Echoes selects inodes, directory entries, the attributes of files, and the bytes that a shard charges to a quota. A
// mount that writes below a quota adds those up ten times a second, and would otherwise ask each shard that it has
// written to. A confined client can write only to its own files, so it learns only of the quotas that they are
// charged to. For a moment after a quota is set on its root, that includes the quota above.
//
// The namespace's record of a quota is not echoed: a confined client's change may reach quotas that it cannot read.
func (Machine) Echoes(sub ids.Subgroup, key []byte) bool {
	if sub == ids.Namespace {
		return namespace.IsInodeKey(key) || index.Family(key) != nil
	}
	return contents.IsAttrKey(key) || contents.IsQuotaKey(key)
}

// IsUrgent selects the operations on leases, the notes on locks and the announcements of orphans, since
// another mount waits for the answer.
func (Machine) IsUrgent(sub ids.Subgroup, op []byte) bool {
	return sub == ids.Namespace && (namespace.IsLeaseOp(op) || locks.IsLockNote(op) || namespace.IsAnnounce(op))
}

// Report is namespace.Report for the namespace, and leaves other operations as they are.
func (Machine) Report(r index.Reader, sub ids.Subgroup, op []byte) []byte {
	if sub != ids.Namespace {
		return op
	}
	return namespace.Report(r, op)
}

// IsVolatile reports whether op appends to a volatile stream.
func (Machine) IsVolatile(sub ids.Subgroup, op []byte) bool {
	return sub != ids.Namespace && streams.IsVolatile(op)
}

// Grows reports whether op adds to the namespace or to a stream.
func (Machine) Grows(sub ids.Subgroup, op []byte) bool {
	if sub == ids.Namespace {
		return namespace.Grows(op)
	}
	return streams.Grows(op)
}

// Optional reports whether space can be freed without op.
func (Machine) Optional(sub ids.Subgroup, op []byte) bool {
	if sub == ids.Namespace {
		return namespace.Optional(op)
	}
	return !streams.IsOp(op) && contents.Optional(op)
}

// opOverhead approximates the bytes of the index rows that one operation supersedes.
const opOverhead = 768

// Cost estimates the bytes of history that op adds, weighted as in history budgets. Streams have
// no history (FM2).
func (Machine) Cost(op []byte) int64 {
	if streams.IsOp(op) {
		return 0
	}
	ops := max(1, len(namespace.StepsOf(op)))
	return opOverhead*int64(ops) + budget.MetadataWeight*int64(len(op)) + budget.ExtentCost*int64(contents.Rewrites(op))
}

// Fence replaces the revocation of a member's locks with a no-op (FM1), because it was meant for a
// view without that node. This includes locks of earlier incarnations: only the node itself knows
// which of its applications survived a restart.
func (Machine) Fence(sub ids.Subgroup, op []byte, origin ids.NodeID, members []ids.NodeID) []byte {
	if sub != ids.Namespace {
		return nil
	}
	if holder, _, ok := locks.RevokesLocks(op, origin); ok && slices.Contains(members, holder) {
		return locks.NoOp()
	}
	return nil
}

// ReadAt returns the state at t, without the inodes whose history a budget has discarded. A file
// whose history may be incomplete is lost in it.
func (Machine) ReadAt(x *index.Index, sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	if sub == ids.Namespace {
		return retain.HistoricalReader(x, t)
	}
	return contents.HistoricalReader(x, sub, t)
}

// Retained returns the timestamps that the retention policy and the snapshots preserve.
func (Machine) Retained(names index.Reader) retention.Retained {
	_, retained := retain.Retained(names)
	return retained
}

// Trims returns the number of retain.Trim operations and their latest cutoff.
func (Machine) Trims(names index.Reader) (count uint64, cutoff hlc.Timestamp) {
	b := retain.GetBudget(names)
	return b.Trims, b.Cutoff
}

// Visible accepts the rows that retain.Filter keeps. Two kinds of rows also serve readers at
// timestamps before their own, and stay as long as those timestamps do. The last permissions of a
// deleted inode guard all of its history. For the rows of a revived shard, see contents.ServesEarlier.
func (Machine) Visible(x *index.Index, names index.Reader) statemachine.RowFilter {
	filter := retain.RulesOf(names).Filter()
	lifetimes := contents.NewLifetimes(x)
	return func(sub ids.Subgroup, v index.Version) bool {
		if sub != ids.Namespace && (streams.IsKey(v.Key) || contents.IsLossKey(v.Key)) {
			return contents.IsLossKey(v.Key)
		}
		row := budget.RowOf(lifetimes, sub, v)
		if filter.Keeps(row) {
			return true
		}
		if sub != ids.Namespace {
			servesEarlier := row.Ino != 0 && contents.ServesEarlier(x, sub, v.Since, v.Until)
			row.Since = 0
			return servesEarlier && filter.Keeps(row)
		}
		created, last := namespace.IsLastPermission(x, v.Key, v.Until)
		row.Since = created
		return last && filter.Keeps(row)
	}
}

// Reference returns the data of a row that is an extent, or an entry or a chunk of a stream.
func (Machine) Reference(sub ids.Subgroup, key, value []byte) (statemachine.DataRef, bool) {
	if sub == ids.Namespace {
		return statemachine.DataRef{}, false
	}
	if streams.IsKey(key) {
		ref, ok := streams.Reference(key, value)
		return statemachine.DataRef(ref), ok
	}
	ref, ok := contents.Reference(key, value)
	return statemachine.DataRef(ref), ok
}

// Relocate returns the value of a row whose data is now at ref.
func (Machine) Relocate(_ ids.Subgroup, key, value []byte, ref statemachine.DataRef) []byte {
	if streams.IsKey(key) {
		return streams.Relocate(value, streams.DataRef(ref))
	}
	return contents.Relocate(value, contents.DataRef(ref))
}

// Unversioned reports whether a key belongs to a lock, a lease or a waiver time, or describes a stream.
func (Machine) Unversioned(sub ids.Subgroup, key []byte) bool {
	if sub == ids.Namespace {
		return namespace.Unversioned(key)
	}
	return streams.Unversioned(key)
}

// Accounts selects the rows of files and directories, which quotas and history budgets limit. The record of an
// orphan counts with its file: a mount changes it at most twice (T19), whoever has deleted the file.
func (Machine) Accounts(sub ids.Subgroup, key []byte) bool {
	if sub == ids.Namespace {
		return namespace.Owner(key) != 0 || namespace.IsOrphanKey(key)
	}
	return contents.Owner(key) != 0
}

// Mark returns the highest inode number that has been given out.
func (Machine) Mark(names index.Reader) uint64 { return uint64(namespace.LastInode(names)) }

// Rewind marks the history that a subgroup has missed, so that it does not show an older state there.
// It also keeps the namespace from giving out numbers whose contents the shards may still have, and a
// shard from showing the files and streams that it has forgotten as empty.
func (Machine) Rewind(f dataformat.Format, tx *index.Tx, sub ids.Subgroup, since, at hlc.Timestamp, mark uint64) {
	if sub == ids.Namespace {
		namespace.SkipForgottenInodes(tx.Writer(sub, at), ids.Ino(mark))
		namespace.Apply(f, tx.Writer(sub, at), at, retain.Missed{Since: since}.Encode()) // cannot fail
		return
	}
	// A shard that goes back together with the namespace has no mark, but has missed history all the same.
	streams.DeclareLoss(tx.Backdated(sub, at, 1), at)
	contents.DeclareLoss(tx.Writer(sub, at), since, at, ids.Ino(mark))
}

// Revive keeps a shard from showing what it has deleted or collected as empty or old, now that the
// names, snapshots and retention rules of an earlier time are back.
func (Machine) Revive(_ dataformat.Format, w index.Writer, at hlc.Timestamp, mark uint64) {
	contents.DeclareRevival(w, at, ids.Ino(mark))
}
