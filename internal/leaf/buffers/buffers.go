package buffers

import (
	"sync"
	"sync/atomic"
)

const (
	step     = 64 << 10 // between the capacities of two pools
	headroom = 1 << 10  // lets data of a round size share a pool with the message around it
)

// pools[i] has slices of capacity i*step + headroom. Those of the first would be too small to matter.
var pools [34]sync.Pool

// poolFor returns the pool and the capacity for n bytes. The pool is nil if n is small or very large.
func poolFor(n int) (_ *sync.Pool, capacity int) {
	if i := (n - headroom + step - 1) / step; n >= step && i < len(pools) {
		return &pools[i], i*step + headroom
	}
	return nil, n
}

// Get returns a slice of n bytes, which may hold another user's data. Passing it to Put is optional.
func Get(n int) []byte {
	pool, capacity := poolFor(n)
	if pool != nil {
		if b, ok := pool.Get().(*[]byte); ok {
			return (*b)[:n]
		}
	}
	return make([]byte, n, capacity)
}

// Put offers b for reuse. b need not come from Get, but nothing may refer to b[:cap(b)] any more.
func Put(b []byte) {
	if poisons.Load() {
		poison(b[:cap(b)])
	}
	if pool, capacity := poolFor(cap(b)); pool != nil && capacity == cap(b) {
		pool.Put(new(b))
	}
}

var poisons atomic.Bool

// Poison makes the process overwrite each buffer that is put or finally released from now on,
// whatever its size. It is for tests.
func Poison() { poisons.Store(true) }

func poison(b []byte) {
	for n := copy(b, "\xdb"); n < len(b); n *= 2 {
		copy(b[n:], b[:n])
	}
}
