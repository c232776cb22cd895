package guard

import (
	"encoding/json"
	"slices"

	"dfs/internal/fs/fsstore"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router"
)

// The methods of package purge that a mount calls.
const purgeMethod, purgeListMethod = "purge.run", "purge.list"

// call checks a call of a method. A report on usage stays below the root that its query names (GD5).
// A purge names paths anywhere and overrides snapshots, so it takes the grant that may delete those.
func (c *check) call(q router.Request) error {
	switch method := string(q.Key); {
	case method == purgeMethod && c.cfg.ReadOnly: // GD3
		return errReadOnly
	case method == purgeMethod && !c.confined:
		var run struct{ Body namespace.PurgeRequest }                             // as package remote encodes it
		if json.Unmarshal(q.Op, &run) != nil || run.Body.Origin != c.cfg.Client { // GD1
			return errForbidden
		}
		return nil
	case method == purgeListMethod && !c.confined:
		return nil
	}
	if string(q.Key) != string(fsstore.UsageMethod) {
		return errForbidden
	}
	query, subs, err := fsstore.UsageMethod.Decode(q.Op)
	if err != nil || !slices.Equal(subs, []ids.Subgroup{ids.Namespace}) {
		return errForbidden
	}
	return c.require(query.Root)
}
