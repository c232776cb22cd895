package fsstore

import (
	"context"

	"dfs/internal/fs/usage"
	"dfs/shards/remote"
)

// UsageMethod is the call behind Store.Usage, which every node must handle. It is the only one that
// clients may make.
const UsageMethod remote.Method[usage.Query, usage.Report] = "usage"

// Usage asks a replica of the namespace about space.
func (s *Store) Usage(ctx context.Context, q usage.Query) (usage.Report, error) {
	return UsageMethod.CallNamespace(ctx, s.Router, q)
}
