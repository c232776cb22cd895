package group

import (
	"bytes"
	"iter"
	"maps"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Moves and backups both copy a subgroup with its history while the subgroup is in use. They work
// in rounds, and each round takes the copy from one timestamp to a later timestamp. AllKeys,
// ChangedKeys or a DirtySet says which keys a round must look at, and Versions says what to copy of
// each key.

// exportPage is how many keys or versions are read at a time. No iterator of the index stays open
// between two pages: the caller may wait long for the network, and an open iterator keeps the index
// from freeing space.
const exportPage = 1024

// AllKeys yields the keys in [from, to) that exist or have history, in ascending order. A nil to means no bound.
func AllKeys(x *index.Index, sub ids.Subgroup, from, to []byte) iter.Seq[[]byte] {
	return pagedKeys(from, to, func(from []byte) [][]byte { return x.Keys(sub, from, exportPage) })
}

// ChangedKeys is like AllKeys for the keys that have a version in (after, upTo]. It reads all keys
// of the range. Unlike a DirtySet, it misses a deleted key once garbage collection has removed all
// versions of that key.
func ChangedKeys(x *index.Index, sub ids.Subgroup, from, to []byte, after, upTo hlc.Timestamp) iter.Seq[[]byte] {
	return pagedKeys(from, to, func(from []byte) (keys [][]byte) {
		x.ChangedKeys(sub, from, to, after, upTo, func(key []byte) bool {
			keys = append(keys, bytes.Clone(key))
			return len(keys) < exportPage
		})
		return keys
	})
}

func pagedKeys(from, to []byte, page func(from []byte) [][]byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for keys := page(from); len(keys) > 0; keys = page(KeyAfter(keys[len(keys)-1])) {
			for _, key := range keys {
				if to != nil && bytes.Compare(key, to) >= 0 || !yield(key) {
					return
				}
			}
		}
	}
}

// KeyAfter returns the least key that is greater than key.
func KeyAfter(key []byte) []byte { return append(slices.Clip(key), 0) }

// Versions yields, oldest first, the rows that take a copy of a versioned key from after to upTo. after is 0 if
// the copy has nothing yet. Garbage collection may run meanwhile: the copy is right at every retained timestamp.
func Versions(x *index.Index, sub ids.Subgroup, key []byte, after, upTo hlc.Timestamp) iter.Seq[Row] {
	return func(yield func(Row) bool) {
		for after, more := after, true; more && after < upTo; {
			var page []Row
			x.Oldest(sub, key, after, upTo, func(since hlc.Timestamp, value []byte, deleted bool) bool {
				page = append(page, Row{Key: key, Value: bytes.Clone(value), Since: since, Deleted: deleted})
				return len(page) < exportPage
			})
			more = len(page) == exportPage
			if after != 0 {
				// Suppose that an earlier round has copied a file, the file was then deleted, and
				// garbage collection has removed both the version and its tombstone. The page does
				// not show the deletion, so the file would live on in the copy. A new tombstone
				// ends the version. Its time may be too early, but no retained timestamp shows the
				// difference.
				if _, exists := x.At(sub, after+1).Get(key); !exists {
					page = slices.Insert(page, 0, Row{Key: key, Since: after + 1, Deleted: true})
				}
			}
			for _, row := range page {
				after = row.Since
				if !yield(row) {
					return
				}
			}
		}
	}
}

// A DirtySet collects the keys of a subgroup that change.
type DirtySet struct {
	journal *Journal
	sub     ids.Subgroup
	limit   int

	// These are guarded by journal.mu.
	keys  map[string]hlc.Timestamp // latest change of each key
	bytes int
	after hlc.Timestamp // keys has every key that has changed after this time
}

// dirtyKeyBytes is about the memory that a key of a DirtySet takes besides its bytes.
const dirtyKeyBytes = 64

// Track starts collecting the keys that later operations change in sub. If the set would take more
// than limit bytes, it starts over, and Keys then reports that the caller must scan the index. The
// caller must close the set.
func (j *Journal) Track(sub ids.Subgroup, limit int) *DirtySet {
	d := &DirtySet{journal: j, sub: sub, limit: limit, keys: map[string]hlc.Timestamp{}}
	j.mu.Lock()
	defer j.mu.Unlock()
	d.after = j.last
	if j.dirty == nil {
		j.dirty = map[ids.Subgroup][]*DirtySet{}
	}
	j.dirty[sub] = append(j.dirty[sub], d)
	return d
}

// addLocked notes the keys that the operation at a timestamp has changed.
func (d *DirtySet) addLocked(at hlc.Timestamp, keys [][]byte) {
	for _, key := range keys {
		before := len(d.keys)
		d.keys[string(key)] = at
		if len(d.keys) > before {
			d.bytes += dirtyKeyBytes + len(key)
		}
	}
	if d.bytes > d.limit {
		d.keys = map[string]hlc.Timestamp{}
		d.bytes = 0
		d.after = at
	}
}

// Keys returns, in ascending order, the keys that have changed after a timestamp. ok is false if the set
// does not reach back that far.
func (d *DirtySet) Keys(after hlc.Timestamp) (keys [][]byte, ok bool) {
	d.journal.mu.Lock()
	if ok = d.after <= after; ok {
		for key, at := range d.keys { // in any order: the keys are sorted below
			if at > after {
				keys = append(keys, []byte(key))
			}
		}
	}
	d.journal.mu.Unlock()
	slices.SortFunc(keys, bytes.Compare)
	return keys, ok
}

// Forget drops the keys that have not changed after upTo.
func (d *DirtySet) Forget(upTo hlc.Timestamp) {
	d.journal.mu.Lock()
	defer d.journal.mu.Unlock()
	d.after = max(d.after, upTo)
	maps.DeleteFunc(d.keys, func(key string, at hlc.Timestamp) bool {
		if at <= upTo {
			d.bytes -= dirtyKeyBytes + len(key)
		}
		return at <= upTo
	})
}

// Close stops collecting.
func (d *DirtySet) Close() {
	j := d.journal
	j.mu.Lock()
	j.dirty[d.sub] = slices.DeleteFunc(j.dirty[d.sub], func(o *DirtySet) bool { return o == d })
	if len(j.dirty[d.sub]) == 0 {
		delete(j.dirty, d.sub)
	}
	j.mu.Unlock()
}
