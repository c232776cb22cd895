package ids

import (
	"fmt"
	"testing"

	"dfs/tests/golden"
)

// The shard of a file is stored nowhere, so the function must never change.
func TestGoldenShards(t *testing.T) {
	golden.Check(t, "shards-of-inodes", []Ino{2, 3, 1000, 1 << 40}, func(ino Ino) []byte {
		return fmt.Append(nil, ShardOf(ino, 3), ShardOf(ino, 128), ShardOf(ino, 1024))
	}, nil)
}
