package index

import (
	"encoding/binary"
	"math/bits"
	"sync"
	"sync/atomic"

	"dfs/internal/hlc"
)

// cacheShards is a power of two. A commit that changes a shard discards the fills that were under
// way in it, so there are many.
const cacheShards = 1 << cacheShardBits

const (
	cacheShardBits = 6
	chunksKept     = 8 // of a shard
)

// cache holds newest rows by key. It also holds absence: an entry without a row says that the key has not existed from since on.
//
// The garbage collector looks at every pointer again and again, and a cache is most of what a node remembers; so there are hardly any.
// Entries lie one behind the other in chunks of bytes, and are found by a hash of their key. They do not change, since readers keep
// rows: what is new about a key is added behind all others. When the oldest chunk has to go, entries that were asked for are
// added again.
type cache struct {
	shards [cacheShards]cacheShard
}

type cacheShard struct {
	mu     sync.Mutex
	places map[uint64]place // by hash of the key; where two keys have the same one, the entry of the last is there
	chunks [][]byte         // the oldest first
	first  uint32           // number of chunks[0]
	chunk  int              // bytes of a chunk
	epoch  atomic.Uint64    // raised after each change by a commit, with mu held
}

// place is where an entry lies: the number of its chunk in the upper half, and the offset there.
type place uint64

// An entry is: flags, length of the key and of the row (little endian), key, row. Of an absent key the row is the moment since then.
const (
	entryHead   = 5
	entryUsed   = 1 // somebody asked for it
	entryAbsent = 2
)

func newCache(limit int) *cache {
	c := &cache{}
	for i := range c.shards {
		c.shards[i].places, c.shards[i].chunk = map[uint64]place{}, limit/cacheShards/chunksKept
	}
	return c
}

// at returns where a live key belongs.
func (c *cache) at(live []byte) (s *cacheShard, hash uint64) {
	hash = hashKey(live)
	return &c.shards[hash>>(64-cacheShardBits)], hash
}

// hashKey is the same in every run. It mixes as wyhash does (Wang Yi): the halves of a product of 128 bits.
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

// get returns the newest row of a live key, nil if it is absent from since on.
func (s *cacheShard) get(hash uint64, live []byte) (r row, since hlc.Timestamp, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ok := s.places[hash]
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

// publish shows what a commit has written; the store shows it already. It is only called by the
// goroutine that writes.
func (c *cache) publish(live []byte, r row, since hlc.Timestamp) {
	s, hash := c.at(live)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.epoch.Add(1)
	s.put(hash, live, r, since)
}

// fill adds what a reader found in the store, unless a commit reached the shard since the reader
// took epoch, which it must have done before it asked the store (X6).
func (s *cacheShard) fill(epoch, hash uint64, live []byte, r row, since hlc.Timestamp) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.epoch.Load() == epoch {
		s.put(hash, live, r, since)
	}
}

// put makes r what is known of a key. What is too large is not kept.
func (s *cacheShard) put(hash uint64, live []byte, r row, since hlc.Timestamp) {
	head := [entryHead]byte{}
	if r == nil {
		head[0], r = entryAbsent, binary.LittleEndian.AppendUint64(nil, uint64(since))
	}
	size := entryHead + len(live) + len(r)
	if size > min(s.chunk/chunksKept, 1<<16) {
		delete(s.places, hash)
		return
	}
	if n := len(s.chunks); n == 0 || len(s.chunks[n-1])+size > s.chunk {
		s.next()
	}
	binary.LittleEndian.PutUint16(head[1:], uint16(len(live)))
	binary.LittleEndian.PutUint16(head[3:], uint16(len(r)))
	s.add(hash, head[:], live, r)
}

// add adds an entry to the last chunk, which has room for it.
func (s *cacheShard) add(hash uint64, parts ...[]byte) {
	last := len(s.chunks) - 1
	s.places[hash] = place(uint64(s.first+uint32(last))<<32 | uint64(len(s.chunks[last])))
	for _, p := range parts {
		s.chunks[last] = append(s.chunks[last], p...)
	}
}

// next begins another chunk, and gives up the oldest one if there are too many. Of that it keeps what was asked for, up to half a chunk.
func (s *cacheShard) next() {
	s.chunks = append(s.chunks, make([]byte, 0, s.chunk))
	if len(s.chunks) <= chunksKept {
		return
	}
	oldest, number := s.chunks[0], s.first
	s.chunks, s.first = s.chunks[1:], number+1
	for off, kept := 0, 0; off < len(oldest); {
		e := entry(oldest[off:]).cut()
		hash := hashKey(e.key())
		if s.places[hash] == place(uint64(number)<<32|uint64(off)) {
			if e[0]&entryUsed != 0 && kept+len(e) <= s.chunk/2 {
				kept += len(e)
				s.add(hash, []byte{e[0] &^ entryUsed}, e[1:])
			} else {
				delete(s.places, hash)
			}
		}
		off += len(e)
	}
}

type entry []byte

func (s *cacheShard) entry(at place) entry {
	return entry(s.chunks[uint32(at>>32)-s.first][uint32(at):]).cut()
}

// cut returns the entry without what follows it.
func (e entry) cut() entry {
	return e[:entryHead+int(binary.LittleEndian.Uint16(e[1:]))+int(binary.LittleEndian.Uint16(e[3:]))]
}

func (e entry) key() []byte { return e[entryHead:][:binary.LittleEndian.Uint16(e[1:])] }

// row returns the row, of which nothing follows that who keeps it could write to.
func (e entry) row() []byte {
	r := e[entryHead+len(e.key()):]
	return r[:len(r):len(r)]
}
