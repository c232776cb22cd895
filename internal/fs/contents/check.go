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

// Check scans all records and calls report for each violation of O2, O3 and O6.
func Check(r index.Reader, report func(problem string)) {
	c := checker{
		r: r, totals: map[fileGeneration]*extentTotals{}, isGarbage: map[fileGeneration]bool{},
		charged: map[ids.Quota]int64{},
	}
	c.report = func(format string, args ...any) { report(fmt.Sprintf(format, args...)) }
	c.checkExtents()
	c.loadGarbage()
	c.checkAttrs()
	for _, b := range slices.SortedFunc(maps.Keys(c.totals), fileGeneration.compare) {
		c.report("O6: extents of file %d, generation %d are neither live nor garbage", b.ino, b.generation)
	}
	c.checkQuotas()
	if n := loadCounters(r); n.bytes != c.bytes || n.garbage != c.garbageCount {
		c.report("O3: counters say %d bytes, %d garbage records, counted %d and %d",
			n.bytes, n.garbage, c.bytes, c.garbageCount)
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
}

func (c *checker) scan(table byte, fn func(k, v []byte)) {
	from, to := tableRange(table)
	c.r.Scan(from, to, func(k, v []byte) bool {
		fn(k, v)
		return true
	})
}

func (c *checker) checkExtents() {
	c.scan(tableExtent, func(k, v []byte) {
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
	})
}

func (c *checker) loadGarbage() {
	c.scan(tableGarbage, func(k, _ []byte) {
		ino, generation := parseGarbageKey(k)
		c.garbageCount++
		c.isGarbage[fileGeneration{ino, generation}] = true
		delete(c.totals, fileGeneration{ino, generation})
	})
}

func (c *checker) checkAttrs() {
	c.scan(tableAttr, func(k, v []byte) {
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

func (c *checker) checkQuotas() {
	c.scan(tableQuota, func(k, _ []byte) {
		q := ids.Quota(binary.BigEndian.Uint64(k[1:]))
		if n := Charged(c.r, q); n != c.charged[q] || n == 0 {
			c.report("O3: %d bytes charged to quota %d, counted %d", n, q, c.charged[q])
		}
		delete(c.charged, q)
	})
	for _, q := range slices.Sorted(maps.Keys(c.charged)) {
		c.report("O3: no usage record for quota %d, counted %d bytes", q, c.charged[q])
	}
}
