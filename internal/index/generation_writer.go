package index

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

const (
	// A generation is replaced when it has more than minRows + rowsPerKey*n rows, where n is the
	// fewest keys that its family had meanwhile. A family with up to minRows rows needs none.
	minRows    = 128
	rowsPerKey = 4

	// copyRate is how many keys a commit examines for a new generation for each change to the family.
	copyRate = 32

	// The rows of a family without a generation are counted at one in countEvery changes. If there are
	// fewer than maxPastRows, its first generation receives all of them, and so covers all its past.
	countEvery  = 32
	maxPastRows = 1024

	// maxFamilies bounds Index.families. At the limit all are dropped and reloaded on demand.
	maxFamilies = 1 << 12
)

// listedChange is a change to a key of a family.
type listedChange struct {
	family  family
	key     []byte
	row     row // nil if the key is deleted
	at      hlc.Timestamp
	existed bool
}

// familyState is what the writing goroutine knows about the generations of a family.
type familyState struct {
	open   *generation   // complete, and covers the present; or nil
	next   *generation   // being built; or nil
	newest hlc.Timestamp // when the newest generation was begun, even if it has lost its head
}

// noteListed remembers a change if its key belongs to a family.
func (t *Tx) noteListed(sub ids.Subgroup, c listedChange) {
	var ok bool
	if c.family, ok = familyOf(sub, c.key); ok {
		t.listed = append(t.listed, c)
	}
}

// updateGenerations adds the Tx's effects on generations to t.out. It reads the committed state.
func (t *Tx) updateGenerations() {
	slices.SortStableFunc(t.listed, func(a, b listedChange) int { return bytes.Compare(a.family[:], b.family[:]) })
	for rest := t.listed; len(rest) > 0; {
		f := rest[0].family
		n := 1
		for n < len(rest) && rest[n].family == f {
			n++
		}
		if sub := t.touched(f.sub()); sub.rewritten {
			t.dropGenerations(f)
		} else {
			u := familyUpdate{t: t, family: f, familyState: t.x.familyState(f), at: sub.at, changes: rest[:n]}
			u.run()
		}
		rest = rest[n:]
	}
	for _, k := range t.dropped { // last, so that no head is written again
		t.out = append(t.out, Change{Key: k, Delete: true})
		delete(t.x.families, family(k))
	}
}

// dropGenerations deletes the heads of a family's generations, and leaves their rows to Sweep.
func (t *Tx) dropGenerations(f family) {
	it := t.x.iter(f[:], prefixEnd(f[:]))
	defer it.close()
	it.SeekGE(f[:])
	it.eachGeneration(func(g *generation) bool {
		t.dropped = append(t.dropped, g.head)
		return true
	})
}

// familyState returns the committed state of a family. Commit updates it in place.
func (x *Index) familyState(f family) *familyState {
	if s := x.families[f]; s != nil {
		return s
	}
	if len(x.families) >= maxFamilies {
		clear(x.families)
	}
	s := &familyState{newest: math.MinInt64}
	x.families[f] = s
	it := x.iter(f[:], prefixEnd(f[:]))
	defer it.close()
	if it.SeekGE(f[:]) {
		s.newest = rowTime(it.Key()[:generationLen])
	}
	it.eachGeneration(func(g *generation) bool {
		if !g.complete() {
			s.next = g
		} else if g.until == hlc.Latest {
			s.open = g
		}
		return !g.complete()
	})
	return s
}

// familyUpdate applies the changes of one Tx to the generations of one family.
type familyUpdate struct {
	*familyState
	t       *Tx
	family  family
	at      hlc.Timestamp // the subgroup's last timestamp in the Tx
	changes []listedChange
}

func (u *familyUpdate) run() {
	if u.open == nil && u.next == nil && u.at > u.newest && u.sampled() {
		u.beginFirst()
	}
	if g := u.open; g != nil {
		for _, c := range u.changes {
			u.add(g, c)
		}
		if u.next == nil && u.at > u.newest && g.rows > minRows+rowsPerKey*g.fewest {
			u.next = u.begin()
		}
		defer u.saveHead(g)
	}
	if g := u.next; g != nil {
		u.build(g)
		u.saveHead(g)
	}
}

// sampled chooses one in countEvery changes. It needs no state, so no restart resets it.
func (u *familyUpdate) sampled() bool {
	return len(u.changes) >= countEvery || slices.ContainsFunc(u.changes, func(c listedChange) bool {
		const golden = 0x9e3779b97f4a7c15 // Fibonacci hashing
		return (uint64(c.at)+uint64(crc32.ChecksumIEEE(c.key)))*golden <= math.MaxUint64/countEvery
	})
}

// begin returns an empty generation.
func (u *familyUpdate) begin() *generation {
	u.newest = u.at
	from, _ := u.family.keys()
	return &generation{head: u.family.head(u.at), from: hlc.Latest, until: hlc.Latest, pending: from}
}

// beginFirst gives the family a generation if it has enough rows to need one.
func (u *familyUpdate) beginFirst() {
	from, to := u.family.keys()
	historyLo, historyHi := historyRange(u.family.sub(), from, to)
	liveLo, liveHi := liveRange(u.family.sub(), from, to)
	rows := 0
	count := func(_, _ []byte) bool {
		rows++
		return rows < maxPastRows
	}
	u.t.x.each(historyLo, historyHi, count)
	u.t.x.each(liveLo, liveHi, count)
	if rows+len(u.changes) <= minRows {
		return
	}
	if rows >= maxPastRows {
		u.next = u.begin()
		return
	}
	g := u.begin()
	u.t.x.each(historyLo, historyHi, func(k, value []byte) bool {
		u.write(g, appendUnescaped(nil, k[prefixLen:len(k)-historyEnd]), rowTime(k), bytes.Clone(value))
		return true
	})
	u.t.x.each(liveLo, liveHi, func(k, value []byte) bool { // second, because these shadow history (X5)
		u.write(g, k[prefixLen:], row(value).since(), bytes.Clone(value))
		g.live++
		return true
	})
	u.open = g
	g.from = math.MinInt64
	g.pending = nil
}

// build extends the range of keys that g covers. Once that is the whole family, g replaces the open
// generation.
func (u *familyUpdate) build(g *generation) {
	rows, pending := u.copyKeys(g.pending, copyRate*len(u.changes))
	for _, c := range u.changes {
		switch {
		case bytes.Compare(c.key, g.pending) < 0:
			u.add(g, c)
		case pending == nil || bytes.Compare(c.key, pending) < 0:
			rows = append(rows, c)
		}
	}
	slices.SortStableFunc(rows, func(a, b listedChange) int { return bytes.Compare(a.key, b.key) })
	for i, c := range rows {
		if last := i+1 == len(rows) || !bytes.Equal(c.key, rows[i+1].key); last && c.row != nil {
			u.add(g, listedChange{key: c.key, row: c.row, at: u.at})
		}
	}
	g.pending = pending
	if pending != nil {
		return
	}
	if u.open != nil {
		u.open.until = u.at
	}
	g.from = u.at
	g.fewest = g.live
	u.open = g
	u.next = nil
}

// copyKeys examines up to limit committed keys of the family, beginning at from. It returns those
// that exist, and the next key to examine, or nil at the end.
func (u *familyUpdate) copyKeys(from []byte, limit int) (rows []listedChange, next []byte) {
	visit := func(key, value []byte, exists bool) bool {
		limit--
		if limit < 0 {
			next = bytes.Clone(key)
		} else if exists {
			rows = append(rows, listedChange{key: bytes.Clone(key), row: appendRow(nil, u.at, value)})
		}
		return next == nil
	}
	_, to := u.family.keys()
	if u.open != nil {
		if p := u.t.x.openGeneration(u.open.head, from, to, hlc.Latest); p != nil {
			defer p.it.close()
			for ; p.ok; p.next() {
				if value, exists := p.value(); !visit(p.key, value, exists) {
					break
				}
			}
			return rows, next
		}
	}
	lo, hi := liveRange(u.family.sub(), from, to)
	u.t.x.each(lo, hi, func(k, value []byte) bool { return visit(k[prefixLen:], row(value).value(), true) })
	return rows, next
}

// add records a change in g.
func (u *familyUpdate) add(g *generation, c listedChange) {
	u.write(g, c.key, c.at, c.row)
	if c.existed {
		g.live--
	}
	if c.row != nil {
		g.live++
	}
	g.fewest = min(g.fewest, g.live)
}

// write adds a version of key to g. An empty r is a tombstone.
func (u *familyUpdate) write(g *generation, key []byte, since hlc.Timestamp, r row) {
	k := binary.BigEndian.AppendUint64(append(seekKey(g.head, key), 0, 1), descending(since))
	u.t.out = append(u.t.out, Change{Key: k, Value: r})
	g.rows++
}

func (u *familyUpdate) saveHead(g *generation) {
	u.t.out = append(u.t.out, Change{Key: g.head, Value: g.encode()})
}
