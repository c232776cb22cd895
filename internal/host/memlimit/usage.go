package memlimit

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"

	"dfs/internal/api/control"
)

// Usage returns the memory usage of this process.
func Usage() control.Memory {
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/gc/heap/live:bytes"}}
	metrics.Read(heap)
	m := control.Memory{
		Heap: int64(heap[0].Value.Uint64()), Live: int64(heap[1].Value.Uint64()), Limit: debug.SetMemoryLimit(-1),
		Goroutines: runtime.NumGoroutine(),
	}
	if text, err := os.ReadFile("/proc/self/statm"); err == nil {
		if fields := strings.Fields(string(text)); len(fields) > 1 {
			pages, _ := strconv.ParseInt(fields[1], 10, 64)
			m.Resident = pages * int64(os.Getpagesize())
		}
	}
	return m
}
