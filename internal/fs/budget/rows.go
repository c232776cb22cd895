package budget

import (
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// RowOf returns what a retain.Filter must know of a version in a subgroup: its inode, and the time during which
// that inode used it. The version must not belong to a stream. Garbage collection, the backup, budgets and
// dfs du all judge a version by this result, and so agree on what history holds.
func RowOf(lifetimes *contents.Lifetimes, sub ids.Subgroup, v index.Version) retain.Row {
	if sub == ids.Namespace {
		return retain.Row{Ino: namespace.Owner(v.Key), Key: v.Key, Since: v.Since, Until: v.Until}
	}
	since, until := lifetimes.Of(sub, v)
	return retain.Row{
		Ino: contents.Owner(v.Key), Key: v.Key, Since: since, Until: until, IsExtent: contents.IsExtentKey(v.Key),
	}
}
