package vfs_test

import (
	"strings"
	"testing"

	"dfs/internal/fs/outbox"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// large is too large to merge.
var large = strings.Repeat("x", 2*outbox.MaxMergedWrite)
