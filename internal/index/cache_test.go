package index

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"weak"

	"dfs/internal/leaf/hlc"
)

// X6: despite evictions, a hit returns the last published row, and rows that a reader retains never
// change.
func TestCacheReturnsLatest(t *testing.T) {
	c := newCache(1 << 20)
	rng := rand.New(rand.NewPCG(3, 4))
	type state struct {
		r     row
		since hlc.Timestamp
	}
	want, hits, absent := map[string]state{}, 0, 0
	var kept [][2][]byte // returned rows, each with a copy made at that time
	for n := range 200_000 {
		key := fmt.Appendf(nil, "key %d", int(rng.ExpFloat64()*3000))
		if rng.IntN(3) > 0 {
			s := state{since: hlc.Timestamp(n)}
			if rng.IntN(4) > 0 {
				s.r = appendRow(nil, s.since, bytes.Repeat([]byte{byte(n)}, rng.IntN(200)))
			}
			if rng.IntN(1000) == 0 {
				s.r = appendRow(nil, s.since, make([]byte, 10_000)) // too large
			}
			c.publish(key, s.r, s.since)
			want[string(key)] = s
			continue
		}
		s, hash := c.shardFor(key)
		r, since, ok := s.get(hash, key)
		if w := want[string(key)]; ok && (since != w.since || (r == nil) != (w.r == nil) || !bytes.Equal(r, w.r)) {
			t.Fatalf("%s is %x since %d, want %x since %d", key, r, since, w.r, w.since)
		}
		switch {
		case !ok:
			continue
		case r == nil:
			absent++
		case rng.IntN(100) == 0:
			kept = append(kept, [2][]byte{r, bytes.Clone(r)})
		}
		hits++
	}
	for _, r := range kept {
		if !bytes.Equal(r[0], r[1]) {
			t.Errorf("retained row changed to %x from %x", r[0], r[1])
		}
	}
	if hits < 20_000 || absent < 1000 {
		t.Errorf("only %d hits (%d negative) in about 66000 reads", hits, absent)
	}
	size := 0
	for i := range c.shards {
		for _, slab := range c.shards[i].slabs {
			size += cap(slab)
		}
	}
	if size > 1<<20+cacheShards*(1<<20/cacheShards/slabsPerShard) {
		t.Errorf("cache uses %d bytes, want at most 1 MiB plus one slab per shard", size)
	}
}

// A frequently read entry survives any number of cold insertions.
func TestCacheRetainsHotEntries(t *testing.T) {
	c := newCache(1 << 20)
	hot := []byte("hot")
	c.publish(hot, appendRow(nil, 1, []byte("value")), 1)
	for n := range 100_000 {
		c.publish(fmt.Appendf(nil, "cold %d", n), appendRow(nil, 2, make([]byte, 50)), 2)
		if s, hash := c.shardFor(hot); n%100 == 0 {
			if _, _, ok := s.get(hash, hot); !ok {
				t.Fatalf("hot entry was evicted after %d insertions", n)
			}
		}
	}
}

// The first entry of a shard has location 0. It must not return after a large row has evicted its key.
func TestEvictedEntryStaysEvicted(t *testing.T) {
	c, key := newCache(cacheShards*slabsPerShard*512), []byte("key")
	s, hash := c.shardFor(key)
	c.publish(key, nil, 1)
	s.get(hash, key)
	c.publish(key, appendRow(nil, 2, make([]byte, 512)), 2)
	for range slabsPerShard {
		s.rotate()
	}
	if r, since, ok := s.get(hash, key); ok {
		t.Errorf("the cache has the row %x of time %d", r, since)
	}
}

// The garbage collector can free a slab as soon as the cache has evicted the slab.
func TestEvictedSlabsAreFreed(t *testing.T) {
	s := &newCache(1 << 20).shards[0]
	var slabs []weak.Pointer[byte]
	for range 4 * slabsPerShard {
		s.rotate()
		newest := s.slabs[len(s.slabs)-1]
		slabs = append(slabs, weak.Make(&newest[:1][0]))
		runtime.GC()
		slabs = slices.DeleteFunc(slabs, func(p weak.Pointer[byte]) bool { return p.Value() == nil })
		if len(slabs) > slabsPerShard {
			t.Fatalf("%d slabs are in memory, want at most %d", len(slabs), slabsPerShard)
		}
	}
	runtime.KeepAlive(s)
}
