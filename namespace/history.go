package namespace

import (
	"cmp"
	"slices"
	"strings"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
	"dfs/namespace/retain"
)

// The functions here combine the tree with the rows of package retain.

// ProducerOf returns the producer that an inode's history is charged to.
func ProducerOf(r index.Reader, quota ids.Quota, uid uint32) retain.Producer {
	if innermost := Innermost(r, quota); innermost != 0 {
		return retain.Producer{Quota: innermost}
	}
	return retain.Producer{UID: uid}
}

// Refused reports whether a history budget has stopped the quota or user that an inode is charged
// to from adding data; see retain.Refuse.
func Refused(r index.Reader, n *Inode) bool {
	return retain.GetProducer(r, ProducerOf(r, n.Quota, n.UID)).Refused
}

// ChangesBudgets reports whether an encoded operation may change a history budget, or what counts
// against a budget, other than by changing files.
func ChangesBudgets(op []byte) bool {
	return ChangesQuotas(op) ||
		slices.Contains([]opcode.Code{opcode.SetBudget, opcode.RemoveSnapshot, opcode.SetScope}, opcode.Of(op))
}

// Deleted reports whether neither an inode nor its contents exist, or ever will. ino must be at
// most LastInode.
//
// A missing inode is not enough. The contents of a Gone orphan still exist, and a holder stores the
// contents of a new file under a reserved number before the Create arrives.
func Deleted(r index.Reader, ino ids.Ino) bool {
	_, exists := r.Get(InodeKey(ino))
	_, orphan := r.Get(orphanKey(ino))
	return !exists && !orphan && !isReserved(r, ino)
}

// NextHorizon returns the horizon that discards an inode's history before a retained timestamp,
// which must be later than the inode's current horizon.
//
// For a directory, NextHorizon also finds Horizon.Stable: since when the directory has had the same
// permissions and parent. Readers from Stable on pass through the directory with the permissions
// that it has at the horizon. If Stable lay before a chmod from 0700 to 0755, history would show
// the directory as public at a time when it was private.
func NextHorizon(x *index.Index, ino ids.Ino, before hlc.Timestamp) retain.Horizon {
	h := retain.Horizon{Before: before, Stable: before}
	r := x.At(ids.Namespace, before)
	dir, err := Stat(r, ino)
	if err != nil || !dir.IsDir() {
		return h
	}
	old := retain.HorizonOf(x.At(ids.Namespace, hlc.Latest), ino)
	x.History(ids.Namespace, InodeKey(ino), func(since hlc.Timestamp, value []byte, deleted bool) bool {
		if since > before || deleted {
			return true
		}
		n := mustInode(ino, value)
		if n.Mode != dir.Mode || n.UID != dir.UID || n.GID != dir.GID || n.Parent != dir.Parent ||
			n.XattrBytes != dir.XattrBytes {
			return false
		}
		h.Stable = since
		if since <= old.Before {
			h.Stable = old.Stable // older versions may have been garbage-collected
		}
		return since > old.Before
	})
	// An ACL can change while the fields above stay the same, so the xattrs limit Stable too.
	from, to := table.InoRange(table.Xattr, ino)
	r.Scan(from, to, func(k, _ []byte) bool {
		since, _ := x.Since(ids.Namespace, k, before)
		h.Stable = max(h.Stable, min(since, before))
		return true
	})
	return h
}

// ListedSnapshots returns the entries of dir/@snapshots in a mount of the directory root, sorted by
// name.
//
// A mount of a subdirectory cannot reach /@snapshots. So root also lists the snapshots of the whole
// filesystem that were taken since root was created. If two snapshots have the same name, root's
// own snapshot wins.
func ListedSnapshots(r index.Reader, root, dir ids.Ino) []retain.SnapshotInfo {
	all := retain.Snapshots(r, dir)
	if dir != root || root == ids.RootIno {
		return all
	}
	inode, err := Stat(r, root)
	for _, s := range retain.Snapshots(r, ids.RootIno) {
		if err == nil && inode.Btime <= int64(s.At) {
			all = append(all, s)
		}
	}
	slices.SortStableFunc(all, func(a, b retain.SnapshotInfo) int { return strings.Compare(a.Name, b.Name) })
	return slices.CompactFunc(all, func(a, b retain.SnapshotInfo) bool { return a.Name == b.Name })
}

// PlanScope returns the operations that narrow a snapshot to its tree, to be applied in order. then is the
// namespace at h.At. Every replica computes the same blocks, so a new leader can simply start again.
//
// PlanScope lists each directory of the tree, and stops with any error of check. It fails with
// errs.Stale if a directory has fewer or more entries than its inode says. For example, the
// snapshot was removed meanwhile, and garbage collection has deleted some entries. A listing does
// not fail in that case.
func PlanScope(then index.Reader, h retain.Hold, check func() error) ([]retain.SetScope, error) {
	path, err := Path(then, ids.RootIno, h.Dir)
	if err != nil {
		return nil, err
	}
	tree := retain.InodeSet{}
	tree.Add(h.Dir)
	for dirs := []ids.Ino{h.Dir}; len(dirs) > 0; dirs = dirs[1:] {
		var entries uint64
		List(then, dirs[0], "", func(_ string, ino ids.Ino, t Type) bool {
			entries++
			if tree.Add(ino) && t == Directory {
				dirs = append(dirs, ino)
			}
			return true
		})
		if err := cmp.Or(check(), then.Err()); err != nil {
			return nil, err
		}
		if dir, err := Stat(then, dirs[0]); err != nil || dir.Entries != entries {
			return nil, errs.New(errs.Stale, "directory %d is incomplete at %v", dirs[0], h.At)
		}
	}
	var steps []retain.ScopeStep
	for i, step := range path[1:] {
		steps = append(steps, retain.ScopeStep{Dir: path[i].Ino, Child: step.Ino, Name: step.Name})
	}
	return tree.Ops(h.At, steps), nil
}
