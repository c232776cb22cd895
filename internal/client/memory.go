package client

import (
	"context"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/host/memlimit"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/tasks"
)

// DefaultMemory is the default of Config.Memory. With its code, the process then stays under 200 MiB.
const DefaultMemory = config.Size(160 << 20)

// memoryPerInode is how much of Config.Memory allows one cached inode. An inode takes under half of that.
// The rest is for cached rows, data in flight and the Go collector.
const memoryPerInode = 2 << 10

func (c *Config) maxInodes() int { return int(c.Memory / memoryPerInode) }

// limitMemory applies Config.Memory to the process until ctx ends. Inodes that the kernel does not give
// up come on top.
func (c *Config) limitMemory(ctx context.Context, host mount.Host) {
	set := func() {
		st := host.Stats()
		memlimit.Set(c.Memory, max(st.Inodes-c.maxInodes(), 0)+st.Handles)
	}
	set()
	tasks.Every(ctx, time.Second, set)
}
