package guard

import (
	"slices"

	"dfs/internal/fsstore"
	"dfs/internal/ids"
	"dfs/shards/router"
)

// call checks a call of a method. A report on usage stays below the root that its query names (GD5).
func (c *check) call(q router.Request) error {
	if string(q.Key) != string(fsstore.UsageMethod) {
		return errForbidden
	}
	query, subs, err := fsstore.UsageMethod.Decode(q.Op)
	if err != nil || !slices.Equal(subs, []ids.Subgroup{ids.Namespace}) {
		return errForbidden
	}
	return c.require(query.Root)
}
