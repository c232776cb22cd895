package contents

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/ids"
)

// Check scans all records and calls report for each violation of O2, O3, O6 and O10.
func Check(r index.Reader, report func(problem string)) {
	c := checker{
		r: r, totals: map[fileGeneration]*extentTotals{}, isGarbage: map[fileGeneration]bool{},
		charged: map[ids.Quota]int64{}, reserved: map[ids.Quota]int64{},
	}
	c.report = func(format string, args ...any) { report(fmt.Sprintf(format, args...)) }
	c.checkExtents(tableChunk)
	for _, totals := range c.totals { // in any order
		c.chunkBytes += totals.bytes
	}
	clear(c.totals)
	c.checkExtents(tableExtent)
	c.loadGarbage()
	c.checkAttrs()
	for _, b := range slices.SortedFunc(maps.Keys(c.totals), fileGeneration.compare) {
		c.report("O6: extents of file %d, generation %d are neither live nor garbage", b.ino, b.generation)
	}
	c.checkChunkRanges()
	c.checkQuotas(tableQuota, "charged to", c.charged)
	c.checkQuotas(tableReserved, "reserved for", c.reserved)
	n := loadCounters(r)
	if n.bytes != c.bytes || n.garbage != c.garbageCount {
		c.report("O3: counters say %d bytes, %d garbage records, counted %d and %d",
			n.bytes, n.garbage, c.bytes, c.garbageCount)
	}
	if n.remote != c.remoteBytes || n.chunks != c.chunkBytes {
		c.report("O3: counters say %d remote bytes, %d bytes in chunks, counted %d and %d",
			n.remote, n.chunks, c.remoteBytes, c.chunkBytes)
	}
}

// fileGeneration identifies one generation of a file's extents.
type fileGeneration struct {
	ino        ids.Ino
	generation Generation
}

func (b fileGeneration) compare(other fileGeneration) int {
	return cmp.Or(cmp.Compare(b.ino, other.ino), cmp.Compare(b.generation, other.generation))
}

type extentTotals struct {
	bytes, end int64
	extents    uint64
}

type checker struct {
	r            index.Reader
	report       func(format string, args ...any)
	totals       map[fileGeneration]*extentTotals // generations not yet matched to a file or garbage record
	bytes        int64
	garbageCount uint64                  // number of garbage records
	isGarbage    map[fileGeneration]bool // generations that have a garbage record
	charged      map[ids.Quota]int64     // bytes by quota
	reserved     map[ids.Quota]int64     // likewise

	remoteBytes, chunkBytes int64
	ranges                  []FileRange // those of remote extents, and the unattached ones
}

// scanTable calls fn for all rows of a table.
func scanTable(r index.Reader, table byte, fn func(k, v []byte)) {
	from, to := tableRange(table)
	r.Scan(from, to, func(k, v []byte) bool {
		fn(k, v)
		return true
	})
}

func (c *checker) checkExtents(table byte) {
	scanTable(c.r, table, func(k, v []byte) {
		e, err := DecodeExtent(k, v)
		if err != nil {
			c.report("O6: %v", err)
			return
		}
		b := fileGeneration{e.Ino, e.Generation}
		s := c.totals[b]
		if s == nil {
			s = &extentTotals{}
			c.totals[b] = s
		}
		if e.FileOff < s.end {
			c.report("O2: extents of file %d overlap at %d: one begins there, one ends at %d", e.Ino, e.FileOff, s.end)
		}
		s.bytes += e.Len
		s.extents++
		s.end = e.end()
		if e.IsRemote() {
			c.remoteBytes += e.Len
			c.ranges = append(c.ranges, FileRange{e.Ino, e.Remote()})
		}
	})
}

// checkChunkRanges checks that the ranges of each chunk are disjoint.
func (c *checker) checkChunkRanges() {
	scanTable(c.r, tableUnattached, func(k, v []byte) {
		u, ok := decodeUnattached(k, v)
		if !ok {
			c.report("O6: malformed unattached range %x of %x", v, k)
			return
		}
		c.ranges = append(c.ranges, u.FileRange)
		if u.quota != 0 {
			c.reserved[u.quota] += u.Len
		}
	})
	slices.SortFunc(c.ranges, FileRange.Compare)
	for i := 1; i < len(c.ranges); i++ {
		previous := c.ranges[i-1]
		if r := c.ranges[i]; r.Ino == previous.Ino && r.Chunk == previous.Chunk && r.Off < previous.End() {
			c.report("O10: file %d uses offset %d of its chunk %v twice", r.Ino, r.Off, r.Chunk)
		}
	}
}

func (c *checker) loadGarbage() {
	scanTable(c.r, tableGarbage, func(k, _ []byte) {
		ino, generation := parseGarbageKey(k)
		c.garbageCount++
		c.isGarbage[fileGeneration{ino, generation}] = true
		delete(c.totals, fileGeneration{ino, generation})
	})
}

func (c *checker) checkAttrs() {
	scanTable(c.r, tableAttr, func(k, v []byte) {
		ino := ids.Ino(binary.BigEndian.Uint64(k[1:]))
		a, err := DecodeAttr(v)
		if err != nil {
			c.report("O6: file %d: %v", ino, err)
			return
		}
		b := fileGeneration{ino, a.Generation}
		s := c.totals[b]
		if s == nil {
			s = &extentTotals{}
		}
		delete(c.totals, b)
		if a.Bytes != s.bytes || a.Extents < s.extents || a.Extents > 0 && s.extents == 0 {
			c.report("O3: file %d has %d bytes in %d extents, counted %d in %d",
				ino, a.Bytes, a.Extents, s.bytes, s.extents)
		}
		if a.Size < s.end {
			c.report("O2: file %d has size %d, but an extent ends at %d", ino, a.Size, s.end)
		}
		if c.isGarbage[b] {
			c.report("O6: the extents of file %d at generation %d are garbage", ino, a.Generation)
		}
		c.bytes += s.bytes
		if a.Quota != 0 && s.bytes > 0 {
			c.charged[a.Quota] += s.bytes
		}
	})
}

// checkQuotas compares a table of bytes by quota with what was counted.
func (c *checker) checkQuotas(table byte, relation string, counted map[ids.Quota]int64) {
	scanTable(c.r, table, func(k, v []byte) {
		q := ids.Quota(binary.BigEndian.Uint64(k[1:]))
		if n := mustCharged(q, v); n != counted[q] || n == 0 {
			c.report("O3: %d bytes %s quota %d, counted %d", n, relation, q, counted[q])
		}
		delete(counted, q)
	})
	for _, q := range slices.Sorted(maps.Keys(counted)) {
		c.report("O3: no usage record for quota %d, counted %d bytes", q, counted[q])
	}
}
