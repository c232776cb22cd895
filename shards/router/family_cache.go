package router

import (
	"bytes"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/wire"
)

// A family is a set of rows whose keys share a prefix (index.Family), such as the entries of a
// directory. A family is cached as a whole under its prefix. The cache then knows which keys are
// absent from the family, and can serve scans. A change of any row of the family counts as a change
// of the prefix, so the gateway needs to track only one key.

// memberSize returns the memory that a row of a cached family takes.
func memberSize(key string, value []byte) int { return 80 + len(key) + len(value) }

func familyKey(sub ids.Subgroup, prefix []byte) cacheKey {
	return cacheKey{hash: group.Hash(sub, prefix), verb: wire.VerbScan}
}

// familyLocked returns the cached family of q.Key, if the family is valid for the read q.
func (c *cache) familyLocked(tag uint64, q *wire.Request) (family cachedRow, ok bool) {
	prefix := index.Family(q.Key)
	if prefix == nil || q.Flags&wire.FlagTracked == 0 {
		return family, false
	}
	family, ok = c.rows[familyKey(q.Sub, prefix)]
	return family, ok && family.tag == tag && family.from <= q.At && family.sub == q.Sub && bytes.Equal(family.key, prefix)
}

// has reports whether the current rows of a span are cached.
func (c *cache) has(tag uint64, s wire.Span) bool {
	_, ok := c.get(tag, new(s.Request(hlc.Latest)))
	return ok
}

// scan returns the rows that a wire.VerbScan selects, if they are all in one cached family.
func (c *cache) scan(tag uint64, q *wire.Request) (rows []group.Row, ok bool) {
	c.mu.Lock()
	family, ok := c.familyLocked(tag, q)
	if ok = ok && q.End != nil && bytes.Compare(q.End, index.FamilyEnd(family.key)) <= 0; ok {
		for key, value := range family.members {
			if string(q.Key) <= key && key < string(q.End) {
				rows = append(rows, group.Row{Key: []byte(key), Value: value})
			}
		}
	}
	c.mu.Unlock()
	slices.SortFunc(rows, func(a, b group.Row) int { return bytes.Compare(a.Key, b.Key) })
	return rows, ok
}

// putSpan caches the result of a Prefetch.
func (c *cache) putSpan(tag uint64, s wire.Span, f wire.Fetched) {
	if !s.IsFamily() {
		c.put(tag, new(s.Request(f.At)), &wire.Response{At: f.At, Rows: f.Rows})
		return
	}
	family := cachedRow{tag: tag, sub: s.Sub, key: s.Key, from: f.At, members: make(map[string][]byte, len(f.Rows))}
	for _, row := range f.Rows {
		family.setMember(row)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.putLocked(familyKey(s.Sub, s.Key), family)
}

// setMember adds, replaces or deletes a row of a family.
func (r *cachedRow) setMember(row group.Row) {
	key := string(row.Key)
	if old, ok := r.members[key]; ok {
		r.memberBytes -= memberSize(key, old)
		delete(r.members, key)
	}
	if !row.Deleted {
		r.members[key] = bytes.Clone(row.Value)
		r.memberBytes += memberSize(key, row.Value)
	}
}

// maxMembers is the number of rows at which a growing family leaves the cache, because each scan
// has to sort the rows.
const maxMembers = 4 * wire.MaxFamilyRows

// apply brings the cache up to date with a change. It drops the changed rows and their families. A
// change may carry the new rows; see tracker.echo. apply then caches those rows, and updates their
// families instead of dropping them. So a mount that creates many files need not fetch the
// directory again after each file.
func (c *cache) apply(tag uint64, change *group.Change) {
	c.mu.Lock()
	defer c.mu.Unlock()
	kept := map[cacheKey]cachedRow{}
	for _, row := range change.Rows {
		before := wire.Request{Flags: wire.FlagTracked, Sub: change.Sub, Key: row.Key, At: change.At - 1}
		if family, ok := c.familyLocked(tag, &before); ok && len(family.members) < maxMembers {
			kept[familyKey(family.sub, family.key)] = family
		}
	}
	for _, hash := range change.Keys {
		c.deleteLocked(cacheKey{hash: hash, verb: wire.VerbGet})
		c.deleteLocked(cacheKey{hash: hash, verb: wire.VerbScan})
	}
	for _, row := range change.Rows {
		k := familyKey(change.Sub, index.Family(row.Key))
		// An operation deletes the prefix itself to announce a new, empty family.
		if row.Deleted && bytes.Equal(row.Key, index.Family(row.Key)) {
			kept[k] = cachedRow{tag: tag, sub: change.Sub, key: bytes.Clone(row.Key), members: map[string][]byte{}}
		}
		if family, ok := kept[k]; ok {
			family.from = change.At
			family.setMember(row)
			kept[k] = family
			c.putLocked(k, family)
			continue
		}
		c.putLocked(cacheKey{hash: group.Hash(change.Sub, row.Key), verb: wire.VerbGet}, cachedRow{
			tag: tag, sub: change.Sub, key: bytes.Clone(row.Key), value: bytes.Clone(row.Value), exists: !row.Deleted,
			from: change.At,
		})
	}
}
