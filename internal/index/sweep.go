package index

import (
	"bytes"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Sweep is a garbage collection scan that finds the history rows and generations of a subgroup that
// no retained timestamp needs. It only reads: the caller passes the rows to Tx.DeleteRows in the
// order found. If a crash undoes the deletions, the next Sweep finds the rows again.
type Sweep struct {
	x        *Index
	sub      ids.Subgroup
	retained func(Version) bool

	at, end []byte // range of store keys that remains to be scanned
	group   []byte // prefix of the current key's rows
	key     []byte
	until   hlc.Timestamp // timestamp of the current key's next newer row
	deleted []byte        // the key's newest row, if a tombstone with no retained value under it so far
	older   [][]byte      // older tombstones with no retained value under them so far
	kept    []byte        // head of the last generation that is still needed

	// Complete, which the caller may set before the first call of Next, is a timestamp after which
	// ChangedKeys must go on finding all deletions. A later tombstone stays for as long as it is retained
	// itself, even if no value under it is.
	Complete hlc.Timestamp

	Bytes int64 // total key and value size of the superseded rows found so far
}

// Sweep starts a scan of a subgroup's history. retained reports whether a version may still be read.
// Once it returns false for a version, it must always do so. The version is valid only during the call,
// and its Until may be too early if the answer is true all the same. A tombstone and a generation have a
// nil Value, and the Key of a generation is the prefix of its family.
func (x *Index) Sweep(sub ids.Subgroup, retained func(Version) bool) *Sweep {
	lo, hi := historyRange(sub, nil, nil)
	return &Sweep{x: x, sub: sub, retained: retained, at: lo, end: hi, Complete: hlc.Latest}
}

// Next examines up to limit rows and returns the store keys of the garbage found. more is false at
// the end. The generations follow in calls of their own, because they depend on the history that
// remains.
func (s *Sweep) Next(limit int) (rows [][]byte, more bool) {
	if s.at[0] == tableGeneration {
		return s.scan(limit, s.visitGeneration)
	}
	rows, more = s.scan(limit, s.visit)
	if more {
		return rows, true
	}
	s.at = prefix(nil, tableGeneration, s.sub)
	s.end = tableEnd(tableGeneration, s.sub)
	return s.finish(rows), s.x.any(s.at, s.end)
}

// scan passes up to limit rows of the current table to visit.
func (s *Sweep) scan(limit int, visit func(rows [][]byte, k []byte, r row) [][]byte) (rows [][]byte, more bool) {
	it := s.x.iter(s.at, s.end)
	defer it.close()
	n := 0
	for ok := it.SeekGE(s.at); ok; ok = it.Next() {
		if n == limit {
			s.at = bytes.Clone(it.Key())
			return rows, true
		}
		n++
		rows = visit(rows, it.Key(), it.Value())
	}
	return rows, false
}

// visitGeneration examines one row of a generation, and appends it to rows if it is garbage. A head
// precedes its rows, so it is deleted first (X10).
func (s *Sweep) visitGeneration(rows [][]byte, k []byte, r row) [][]byte {
	if g := decodeGeneration(k, r); g != nil && s.needed(g) {
		s.kept = g.head
	}
	if bytes.Equal(k[:generationLen], s.kept) {
		return rows
	}
	s.Bytes += int64(len(k) + len(r))
	return append(rows, bytes.Clone(k))
}

// needed reports whether a generation covers a retained timestamp of a family that has keys or
// history.
func (s *Sweep) needed(g *generation) bool {
	from, to := family(g.head).keys()
	if g.until != hlc.Latest {
		return s.retained(Version{Key: from, Since: g.from, Until: g.until})
	}
	return g.live > 0 || s.x.any(historyRange(s.sub, from, to)) || s.x.any(liveRange(s.sub, from, to))
}

// visit examines one history row and appends any garbage to rows.
func (s *Sweep) visit(rows [][]byte, k []byte, r row) [][]byte {
	since := rowTime(k)
	value, _ := visible(r)
	newest := s.group == nil || !bytes.HasPrefix(k, s.group)
	if newest {
		rows = s.finish(rows)
		s.group = bytes.Clone(k[:len(k)-8])
		s.key = appendUnescaped(s.key[:0], s.group[prefixLen:len(s.group)-2])
		s.until = since + 1
		if !s.retained(Version{s.key, value, since, s.until}) { // otherwise the row's end is irrelevant
			s.until = s.live()
		}
	}
	until := s.until
	s.until = since
	switch {
	case newest && until <= since: // shadowed; the live row may later move to this key (X5)
	case !s.retained(Version{s.key, value, since, until}):
		rows = append(rows, bytes.Clone(k))
		s.Bytes += int64(len(k) + len(r))
	case !r.deleted():
		s.deleted = nil
		s.older = nil
	case newest && since > s.Complete:
	case newest:
		s.deleted = bytes.Clone(k)
	default:
		s.older = append(s.older, bytes.Clone(k))
	}
	return rows
}

// live returns the timestamp of the current key's live row, or hlc.Latest if there is none.
func (s *Sweep) live() hlc.Timestamp { return s.x.liveSince(s.sub, s.key) }

// finish completes the current key. Tombstones with no retained value under them are garbage.
func (s *Sweep) finish(rows [][]byte) [][]byte {
	rows = append(rows, s.older...)
	if s.deleted != nil && s.live() > rowTime(s.deleted) && s.isTombstone(s.deleted) {
		rows = append(rows, s.deleted)
	}
	s.deleted = nil
	s.older = nil
	s.group = nil
	return rows
}

// isTombstone reads a history row again. A key that was deleted and set at one timestamp has a tombstone
// there until its next change, which stores the value in that place. The scan may have seen the row before.
func (s *Sweep) isTombstone(k []byte) bool {
	r, ok, err := s.x.kv.Get(k)
	if err != nil {
		s.x.fail(err)
	}
	return ok && err == nil && row(r).deleted()
}

// MetaRows returns the store keys of the SetMeta keys in [from, to), for DeleteRows. Each has its
// SetMeta key as a suffix.
func (x *Index) MetaRows(from, to string) (rows [][]byte) {
	x.each(metaKey(from), metaKey(to), func(k, _ []byte) bool {
		rows = append(rows, bytes.Clone(k))
		return true
	})
	return rows
}

// DeleteRows deletes rows returned by Sweep.Next or MetaRows.
func (t *Tx) DeleteRows(rows [][]byte) {
	for _, k := range rows {
		if k[0] == tableGeneration {
			t.dropped = append(t.dropped, k)
		} else {
			t.out = append(t.out, Change{Key: k, Delete: true})
		}
	}
}

// Values calls fn for the live values and then the historical values of the keys in [from, to),
// until fn returns false. A value that moves to history during the call is visited at least once.
// key and value are valid only during the call.
func (x *Index) Values(sub ids.Subgroup, from, to []byte, fn func(key, value []byte) bool) {
	going := true
	x.Live(sub, from, to, func(key, value []byte, _ hlc.Timestamp) bool {
		going = fn(key, value)
		return going
	})
	if !going {
		return
	}
	var key []byte
	lo, hi := historyRange(sub, from, to)
	x.each(lo, hi, func(k, value []byte) bool {
		key = appendUnescaped(key[:0], k[prefixLen:len(k)-sinceLen-2])
		return row(value).deleted() || fn(key, row(value).value())
	})
}
