package router

import (
	"bytes"
	"sync"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// cacheBytes bounds the memory of the cache, which is emptied when it is full.
const cacheBytes = 12 << 20

// cache holds the results of Get for remote subgroups. It also remembers the timestamps at which
// ReadAt has found a subgroup's state final. It is safe for concurrent use.
//
// An entry is valid only while its tag equals the cacheTag of the subgroup's conn. A conn thus
// drops all of its entries at once by changing its tag.
type cache struct {
	mu    sync.Mutex
	rows  map[cacheKey]cachedRow
	bytes int
}

type cacheKey struct {
	hash uint64        // group.Hash
	at   hlc.Timestamp // of a historical read; 0 for the current row
	verb wire.Verb     // wire.VerbGet, wire.VerbReadAt or, for a family, wire.VerbScan
}

type cachedRow struct {
	tag        uint64 // conn.cacheTag when the row was read
	sub        ids.Subgroup
	key, value []byte
	exists     bool
	from       hlc.Timestamp // the row is valid for reads from this timestamp on

	members     map[string][]byte // of a family, whose prefix is key
	memberBytes int
}

func (r *cachedRow) size() int { return 160 + len(r.key) + len(r.value) + r.memberBytes }

func cacheKeyOf(q *wire.Request) cacheKey {
	k := cacheKey{hash: group.Hash(q.Sub, q.Key), verb: q.Verb}
	if q.Flags&wire.FlagHistorical != 0 || q.Verb == wire.VerbReadAt {
		k.at = q.At
	}
	return k
}

func (c *cache) get(tag uint64, q *wire.Request) (row cachedRow, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if family, ok := c.familyLocked(tag, q); ok {
		row.value, row.exists = family.members[string(q.Key)]
		return row, true
	}
	row, ok = c.rows[cacheKeyOf(q)]
	return row, ok && row.tag == tag && row.from <= q.At && row.sub == q.Sub && bytes.Equal(row.key, q.Key)
}

func (c *cache) put(tag uint64, q *wire.Request, p *wire.Response) {
	row := cachedRow{tag: tag, sub: q.Sub, key: bytes.Clone(q.Key), exists: len(p.Rows) > 0, from: p.At}
	if row.exists {
		row.value = bytes.Clone(p.Rows[0].Value) // a slice would keep the whole message in memory
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.putLocked(cacheKeyOf(q), row)
}

func (c *cache) putLocked(k cacheKey, row cachedRow) {
	if c.rows == nil || c.bytes+row.size() > cacheBytes {
		c.rows = map[cacheKey]cachedRow{}
		c.bytes = 0
	}
	c.deleteLocked(k)
	c.rows[k] = row
	c.bytes += row.size()
}

func (c *cache) deleteLocked(k cacheKey) {
	if row, ok := c.rows[k]; ok {
		c.bytes -= row.size()
		delete(c.rows, k)
	}
}
