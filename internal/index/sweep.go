package index

import (
	"bytes"

	"dfs/internal/hlc"
	"dfs/internal/ids"
)

// Sweep finds the rows in the history of a subgroup that nobody needs any more. It only reads: what it finds is given to
// Tx.Forget, in the order in which it was found. After a crash rows may be back, and the next Sweep finds them again.
type Sweep struct {
	x    *Index
	sub  ids.Subgroup
	seen func(key []byte, since, until hlc.Timestamp) bool

	at, end []byte // of what is left, in the store
	group   []byte // what the rows of the present key begin with
	key     []byte
	until   hlc.Timestamp // when the row above, which is the next one in time, began; 0 above the first
	deleted []byte        // the newest row says that the key was deleted, and no value that is seen came below it yet
	older   [][]byte      // the same of rows below the newest

	Bytes int64 // in the keys and values of the superseded rows found so far
}

// Sweep begins to look through the history of a subgroup. seen reports whether key may still be read as of a moment from
// since until just before until. What it denies once it must deny for ever.
func (x *Index) Sweep(sub ids.Subgroup, seen func(key []byte, since, until hlc.Timestamp) bool) *Sweep {
	lo, hi := historyRange(sub, nil, nil)
	return &Sweep{x: x, sub: sub, seen: seen, at: lo, end: hi}
}

// Next looks at up to limit rows. more is false at the end.
func (s *Sweep) Next(limit int) (rows [][]byte, more bool) {
	it := s.x.iter(s.at, s.end)
	defer it.close()
	n := 0
	for ok := it.SeekGE(s.at); ok; ok = it.Next() {
		if n == limit {
			s.at = bytes.Clone(it.Key())
			return rows, true
		}
		n++
		rows = s.look(rows, it.Key(), it.Value())
	}
	return s.finish(rows), false
}

// look decides on a row.
func (s *Sweep) look(rows [][]byte, k []byte, r row) [][]byte {
	since := rowTime(k)
	newest := s.group == nil || !bytes.HasPrefix(k, s.group)
	if newest {
		rows = s.finish(rows)
		s.group = bytes.Clone(k[:len(k)-8])
		s.key = appendUnescaped(s.key[:0], s.group[prefixLen:len(s.group)-2])
		s.until = since + 1
		if !s.seen(s.key, since, s.until) { // else it does not matter when it ended
			s.until = s.live()
		}
	}
	until := s.until
	s.until = since
	switch {
	case newest && until <= since: // hidden, and may become the place of what hides it (X5)
	case !s.seen(s.key, since, until):
		rows = append(rows, bytes.Clone(k))
		s.Bytes += int64(len(k) + len(r))
	case !r.deleted():
		s.deleted, s.older = nil, nil
	case newest:
		s.deleted = bytes.Clone(k)
	default:
		s.older = append(s.older, bytes.Clone(k))
	}
	return rows
}

// live returns since when the present key has the value that it has now, hlc.Latest if it has none.
func (s *Sweep) live() hlc.Timestamp { return s.x.liveSince(s.sub, s.key) }

// finish ends the present key: where no value is left below, nothing has to say that it was deleted.
func (s *Sweep) finish(rows [][]byte) [][]byte {
	rows = append(rows, s.older...)
	if s.deleted != nil && s.live() > rowTime(s.deleted) {
		rows = append(rows, s.deleted)
	}
	s.deleted, s.older, s.group = nil, nil, nil
	return rows
}

// MetaRows returns the rows of what SetMeta stored under keys in [from, to), for Forget. They end with the keys.
func (x *Index) MetaRows(from, to string) (rows [][]byte) {
	x.each(metaKey(from), metaKey(to), func(k, _ []byte) bool {
		rows = append(rows, bytes.Clone(k))
		return true
	})
	return rows
}

// Forget deletes rows that a Sweep or MetaRows has found.
func (t *Tx) Forget(rows [][]byte) {
	for _, k := range rows {
		t.out = append(t.out, Change{Key: k, Delete: true})
	}
}

// Values calls fn for every value that a key in [from, to) has, and then for every one that a key had and that was not
// forgotten. What moves from live to history meanwhile is met at least once. value is valid only during the call.
func (x *Index) Values(sub ids.Subgroup, from, to []byte, fn func(value []byte) bool) {
	going := true
	see := func(_, value []byte) bool {
		if r := row(value); !r.deleted() {
			going = fn(r.value())
		}
		return going
	}
	lo, hi := liveRange(sub, from, to)
	if x.each(lo, hi, see); going {
		lo, hi = historyRange(sub, from, to)
		x.each(lo, hi, see)
	}
}
