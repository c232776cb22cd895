package shards

import (
	"sync"

	"dfs/internal/leaf/ids"
)

const (
	chunkBytes      = 64 << 10 // unit of remote reads
	chunkCacheBytes = 16 << 20
)

// chunkKey identifies a chunk of a record's data.
type chunkKey struct {
	version ids.Version
	number  int // offset divided by chunkBytes
}

// chunkCache is a FIFO cache of chunks read from other nodes. It is safe for concurrent use.
type chunkCache struct {
	mu    sync.Mutex
	data  map[chunkKey][]byte
	order []chunkKey // oldest first
	bytes int
}

func (c *chunkCache) get(k chunkKey) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.data[k]
}

func (c *chunkCache) put(k chunkKey, b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.data == nil {
		c.data = map[chunkKey][]byte{}
	}
	if c.data[k] != nil {
		return
	}
	c.data[k], c.order, c.bytes = b, append(c.order, k), c.bytes+len(b)
	for c.bytes > chunkCacheBytes {
		c.bytes -= len(c.data[c.order[0]])
		delete(c.data, c.order[0])
		c.order = c.order[1:]
	}
}
