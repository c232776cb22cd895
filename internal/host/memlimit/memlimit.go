package memlimit

import (
	"os"
	"runtime/debug"

	"dfs/internal/host/config"
)

const (
	// BytesPerEntry is an upper bound on a mount's memory per cached inode or open file.
	BytesPerEntry = 384
	// EntriesPerStep is the granularity of adjustments, each of which stops the world.
	EntriesPerStep = 4096
)

// Set sets the runtime's soft memory limit, unless GOMEMLIMIT is set. It adds the size of those entries
// of the mount's inode and handle tables that base does not cover. The kernel pins them, so with millions
// of files the Go collector would otherwise use half of the CPUs without freeing anything.
func Set(base config.Size, entries int) {
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(int64(base) + int64(entries/EntriesPerStep*EntriesPerStep)*BytesPerEntry)
	}
}
