package vfs_test

import (
	"testing"

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
)

// U28: once anything in a subgroup may have changed, no reply that is under way may be cached.
func TestMissedOperationsCountAsChanges(t *testing.T) {
	fs := vfstest.NewMount(t)
	for _, sub := range []ids.Subgroup{ids.Namespace, 1} {
		before := fs.Changes.Current()
		fs.OnApply(sub, 0, 0, nil)
		if fs.Changes.Current() == before {
			t.Errorf("subgroup %d: the count has not advanced", sub)
		}
	}
}
