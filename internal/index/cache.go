package index

import (
	"encoding/binary"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/leaf/hlc"
)

// cacheShards is a power of two. It is large because a commit invalidates all concurrent fills of
// the shards that it touches.
const cacheShards = 1 << cacheShardBits

const (
	cacheShardBits = 6
	slabsPerShard  = 8
)

// cache holds the newest row of recently used keys. A negative entry records that a key has been
// absent since a timestamp.
//
// The cache is most of a node's heap, so it avoids pointers, which the Go garbage collector would
// have to scan. Entries are appended to byte slabs and located by key hash. Readers retain rows,
// so an update appends a new entry instead of modifying the old one. When the oldest slab is
// evicted, its entries that were read get a second chance.
type cache struct {
	shards [cacheShards]cacheShard
}

type cacheShard struct {
	mu        sync.Mutex
	locations map[uint64]location // by key hash; on a collision the last entry wins
	slabs     [][]byte            // oldest first
	first     uint32              // sequence number of slabs[0]
	slabSize  int                 // capacity of a slab in bytes
	seq       atomic.Uint64       // incremented under mu by each publish
}

// location addresses an entry: slab sequence number in the high 32 bits, offset in the low 32.
type location uint64

// An entry consists of a flags byte, the key and row lengths (little-endian uint16), the key and
// the row. A negative entry has a timestamp in place of the row.
const (
	entryHeaderSize = 5
	entryUsed       = 1 // the entry was read
	entryAbsent     = 2
)

func newCache(limit int) *cache {
	c := &cache{}
	for i := range c.shards {
		c.shards[i].locations = map[uint64]location{}
		c.shards[i].slabSize = limit / cacheShards / slabsPerShard
	}
	return c
}

// shardFor returns the shard and hash of a live key.
func (c *cache) shardFor(live []byte) (s *cacheShard, hash uint64) {
	hash = hashKey(live)
	return &c.shards[hash>>(64-cacheShardBits)], hash
}

// hashKey is deterministic across runs. Like Wang Yi's wyhash, it mixes by folding 128-bit
// products.
func hashKey(key []byte) uint64 {
	const a, b = 0xa0761d6478bd642f, 0xe7037ed1a0b428db
	h := uint64(len(key)) ^ b
	for ; len(key) >= 8; key = key[8:] {
		hi, lo := bits.Mul64(h^a, binary.LittleEndian.Uint64(key)^b)
		h = hi ^ lo
	}
	rest := uint64(0)
	for i, c := range key {
		rest |= uint64(c) << (8 * i)
	}
	hi, lo := bits.Mul64(h^a, rest^b)
	hi, lo = bits.Mul64(hi^lo^a, b)
	return hi ^ lo
}

// get returns the newest row of a live key. On a hit, a nil row means that the key has been absent
// from since on.
func (s *cacheShard) get(hash uint64, live []byte) (r row, since hlc.Timestamp, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ok := s.locations[hash]
	if !ok {
		return nil, 0, false
	}
	e := s.entry(at)
	if string(e.key()) != string(live) {
		return nil, 0, false
	}
	e[0] |= entryUsed
	if r := row(e.row()); e[0]&entryAbsent == 0 {
		return r, r.since(), true
	}
	return nil, hlc.Timestamp(binary.LittleEndian.Uint64(e.row())), true
}

// publish caches a committed row that the store already has. Only the writing goroutine calls it.
func (c *cache) publish(live []byte, r row, since hlc.Timestamp) {
	s, hash := c.shardFor(live)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seq.Add(1)
	s.put(hash, live, r, since)
}

// fill caches a row read from the store, unless a commit has touched the shard since seq. The
// caller must load seq before reading the store (X6).
func (s *cacheShard) fill(seq, hash uint64, live []byte, r row, since hlc.Timestamp) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.seq.Load() == seq {
		s.put(hash, live, r, since)
	}
}

// put replaces the entry of a key. If the new entry is too large, the key is evicted instead.
func (s *cacheShard) put(hash uint64, live []byte, r row, since hlc.Timestamp) {
	head := [entryHeaderSize]byte{}
	if r == nil {
		head[0] = entryAbsent
		r = binary.LittleEndian.AppendUint64(nil, uint64(since))
	}
	size := entryHeaderSize + len(live) + len(r)
	if size > min(s.slabSize/slabsPerShard, 1<<16) {
		delete(s.locations, hash)
		return
	}
	if n := len(s.slabs); n == 0 || len(s.slabs[n-1])+size > s.slabSize {
		s.rotate()
	}
	binary.LittleEndian.PutUint16(head[1:], uint16(len(live)))
	binary.LittleEndian.PutUint16(head[3:], uint16(len(r)))
	s.add(hash, head[:], live, r)
}

// add appends an entry to the last slab, which must have space for it.
func (s *cacheShard) add(hash uint64, parts ...[]byte) {
	last := len(s.slabs) - 1
	s.locations[hash] = location(uint64(s.first+uint32(last))<<32 | uint64(len(s.slabs[last])))
	for _, p := range parts {
		s.slabs[last] = append(s.slabs[last], p...)
	}
}

// rotate starts a new slab and evicts the oldest one if there are too many. Evicted entries that
// were read move to the new slab, up to half its size.
func (s *cacheShard) rotate() {
	s.slabs = append(s.slabs, make([]byte, 0, s.slabSize))
	if len(s.slabs) <= slabsPerShard {
		return
	}
	oldest := s.slabs[0]
	number := s.first
	s.slabs = slices.Delete(s.slabs, 0, 1) // s.slabs[1:] would keep the slab from the garbage collector
	s.first = number + 1
	for off, kept := 0, 0; off < len(oldest); {
		e := entry(oldest[off:]).trim()
		hash := hashKey(e.key())
		if at, ok := s.locations[hash]; ok && at == location(uint64(number)<<32|uint64(off)) {
			if e[0]&entryUsed != 0 && kept+len(e) <= s.slabSize/2 {
				kept += len(e)
				s.add(hash, []byte{e[0] &^ entryUsed}, e[1:])
			} else {
				delete(s.locations, hash)
			}
		}
		off += len(e)
	}
}

type entry []byte

func (s *cacheShard) entry(at location) entry {
	return entry(s.slabs[uint32(at>>32)-s.first][uint32(at):]).trim()
}

// trim drops the bytes that follow the entry.
func (e entry) trim() entry {
	return e[:entryHeaderSize+int(binary.LittleEndian.Uint16(e[1:]))+int(binary.LittleEndian.Uint16(e[3:]))]
}

func (e entry) key() []byte { return e[entryHeaderSize:][:binary.LittleEndian.Uint16(e[1:])] }

// row returns the row with its capacity clipped, so that appending to it cannot overwrite the next
// entry.
func (e entry) row() []byte {
	r := e[entryHeaderSize+len(e.key()):]
	return r[:len(r):len(r)]
}
