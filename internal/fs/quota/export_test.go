package quota

import (
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

// AwaitReclaim waits until fits returns true, or no removed file is charged to a quota.
func (q *Enforcer) AwaitReclaim(ctx index.Scope, id ids.Quota, fits func() bool) (bool, error) {
	return q.awaitReclaim(ctx, id, fits)
}
