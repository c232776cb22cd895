package node

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"

	"dfs/internal/api/control"
	"dfs/internal/node/config"
)

// limitMemory sets the Go runtime's soft memory limit, unless GOMEMLIMIT is set.
func limitMemory(limit config.Size, getenv func(string) string) {
	if getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(int64(limit))
	}
}

const (
	bytesPerInode = 384  // upper bound on the mount's memory per cached inode or open file
	inodesPerStep = 4096 // granularity of adjustments, each of which stops the world
)

// adjustMemoryLimit raises the memory limit by the size of the mount's inode and handle tables. The
// kernel pins their entries, so with millions of files the Go collector would otherwise use half of
// the CPUs without freeing anything.
func adjustMemoryLimit(base config.Size, entries int) {
	limitMemory(base+config.Size(entries/inodesPerStep*inodesPerStep*bytesPerInode), os.Getenv)
}

// memoryUsage returns the memory usage of this process.
func memoryUsage() control.Memory {
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(heap)
	m := control.Memory{Heap: int64(heap[0].Value.Uint64()), Limit: debug.SetMemoryLimit(-1)}
	if text, err := os.ReadFile("/proc/self/statm"); err == nil {
		if fields := strings.Fields(string(text)); len(fields) > 1 {
			pages, _ := strconv.ParseInt(fields[1], 10, 64)
			m.Resident = pages * int64(os.Getpagesize())
		}
	}
	return m
}
