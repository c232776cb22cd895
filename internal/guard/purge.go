package guard

import "dfs/shards/router"

// The methods of package purge that a mount calls.
const purgeMethod, purgeListMethod = "purge.run", "purge.list"

func isPurgeCall(q router.Request) bool {
	return q.Access == router.AccessCall && (string(q.Key) == purgeMethod || string(q.Key) == purgeListMethod)
}

// checkPurge admits the calls of dfs purge. They name paths anywhere in the filesystem (GD5), and a
// purge overrides snapshots, so it takes the grant that may also delete those.
func (g *Guard) checkPurge(q router.Request) error {
	switch {
	case g.confined:
		return errForbidden
	case g.cfg.ReadOnly && string(q.Key) == purgeMethod: // GD3
		return errReadOnly
	}
	return nil
}
