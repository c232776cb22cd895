package guard

import (
	"slices"

	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/purge"
	"dfs/internal/fs/usage"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
)

// call checks a call of a method. A report on usage stays below the root that its query names (GD5).
// A purge names paths anywhere and overrides snapshots, so it takes the grant that may delete those.
func (c *check) call(q gateway.Request) error {
	switch method := string(q.Key); {
	case method == string(purge.RunMethod) && c.cfg.ReadOnly: // GD3
		return errReadOnly
	case method == string(purge.RunMethod) && !c.confined:
		if run, _, err := purge.RunMethod.Decode(q.Op); err != nil || run.Origin != c.cfg.Client { // GD1
			return errForbidden
		}
		return nil
	case method == string(purge.ListMethod) && !c.confined:
		return nil
	}
	if string(q.Key) != string(fsstore.UsageMethod) {
		return errForbidden
	}
	query, subs, err := fsstore.UsageMethod.Decode(q.Op)
	if err != nil || !slices.Equal(subs, []ids.Subgroup{ids.Namespace}) {
		return errForbidden
	}
	if query.Topic == usage.TopicCharged && c.confined {
		return c.requireQuota(query.Quota)
	}
	return c.require(query.Root)
}
