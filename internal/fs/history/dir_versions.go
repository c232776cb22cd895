package history

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
)

// dirVersionGap separates the versions of a directory: changes in quicker succession count as one.
const dirVersionGap = hlc.Timestamp(time.Second)

// treeChanges holds the timestamps of the retained changes below a directory, each with a number
// that is negative if the change removed a name, other than by renaming or replacing its file. One
// timestamp may have many changes, so the creation of a file must not offset the removal of another.
type treeChanges map[hlc.Timestamp]int

// changesBelow returns the changes to a directory and to everything below it during t. It takes
// time proportional to the history of the subtree, and ends early if the caller is killed.
func (h *History) changesBelow(
	ctx context.Context, retained retention.Retained, t Binding,
) (changes treeChanges, err error) {
	err = state.WaitKillable(ctx, func(ctx context.Context) error {
		changes = treeChanges{t.Since: 0}
		return index.Read(ctx, func(ctx index.Scope) error { return h.collectChanges(ctx, retained, t, changes) })
	})
	return changes, err
}

func (h *History) collectChanges(
	ctx index.Scope, retained retention.Retained, t Binding, changes treeChanges,
) error {
	readable := t.Readable(ctx, h.store, retained)
	// rows adds the rows of a key that a retained timestamp sees, except for updates of the atime.
	rows := func(sub ids.Subgroup, key []byte, ctime func(value []byte) int64) {
		until := t.Until
		h.store.History(ctx, sub, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
			if !deleted && readable.Any(since, until) {
				changes[max(t.Since, min(since, hlc.Timestamp(ctime(value))))] += 0
			}
			until = min(until, since)
			return since > t.Since
		})
	}
	var born int64
	rows(ids.Namespace, namespace.InodeKey(t.Ino), func(value []byte) int64 {
		inode, _ := namespace.DecodeInode(value)
		born = inode.Btime
		return inode.Ctime
	})
	if born != int64(t.Since) {
		changes[t.Since]++ // it has lost its old name
	}
	if t.Type == namespace.Regular {
		if _, err := h.reads.Latest(ctx, h.store.DataShard(t.Ino)); err != nil {
			return err
		}
		rows(h.store.DataShard(t.Ino), contents.AttrKey(t.Ino), func(value []byte) int64 {
			a, _ := contents.DecodeAttr(value)
			return a.Ctime
		})
	}
	if t.Type != namespace.Directory {
		return ctx.Err()
	}
	dirs := []Binding{t}
	for name := range h.AllNames(ctx, dirs, "") {
		var replaced hlc.Timestamp // when the next file got the name
		for _, child := range h.BindingsIn(ctx, retained, dirs, name) {
			changes[child.Since] += 0
			if child.Until < t.Until && child.Until > retained.From && child.Until != replaced {
				changes[child.Until] -= 1 + h.entriesRemovedWith(ctx, child)
			}
			replaced = child.Since
			if err := h.collectChanges(ctx, retained, child, changes); err != nil {
				return err
			}
		}
	}
	return nil
}

// entriesRemovedWith returns how many entries a directory has lost at the moment at which its binding
// ends. That is 0 unless one batch has emptied and removed the directory.
func (h *History) entriesRemovedWith(ctx index.Scope, b Binding) int {
	if b.Type != namespace.Directory {
		return 0
	}
	before, _ := namespace.Stat(h.store.Before(ctx, ids.Namespace, b.Until), b.Ino)
	if before.Entries == 0 {
		return 0
	}
	if after, _ := namespace.Stat(h.store.Before(ctx, ids.Namespace, b.Until+1), b.Ino); after.Nlink > 0 {
		return 0 // renamed
	}
	return int(before.Entries)
}

// versions returns the timestamps of a directory's versions, newest first (HI1). A version is a
// state that lasted for dirVersionGap, or the last state before a burst of removals. Where
// retention has thinned history, it is each state visible at a retained timestamp. until is when
// the directory lost its name.
func (c treeChanges) versions(retained retention.Retained, until hlc.Timestamp) (found []hlc.Timestamp) {
	times := slices.Sorted(maps.Keys(c))
	var lastRemoval hlc.Timestamp
	for i, at := range times {
		next := until
		removes := true
		if i+1 < len(times) {
			next = times[i+1]
			removes = c[times[i+1]] < 0
		}
		if c[at] < 0 {
			lastRemoval = at
		}
		// The last state counts too, unless it is what rm -r left over.
		final := next == until && c[at] >= 0
		stable := next-at >= dirVersionGap
		beforeRemovals := removes && next-lastRemoval >= dirVersionGap
		if retained.Any(at, next) && (at <= retained.From || stable || beforeRemovals || final) {
			found = append(found, at)
		}
	}
	slices.Reverse(found)
	return found
}
