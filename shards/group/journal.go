package group

import (
	"bytes"
	"slices"
	"sync"

	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
)

// journalBytes bounds the memory of a Journal.
const journalBytes = 8 << 20

// A Change is a successful operation of the application, other than a message.
type Change struct {
	At     hlc.Timestamp
	Sub    ids.Subgroup
	Origin ids.NodeID
	Op     []byte   // empty if any key of Sub may have changed
	Keys   []uint64 // the Hash of each key that Op wrote, and of its index.Family
	Rows   []Row    // the writes that routers may cache, in order; see statemachine.CacheAdvisor
}

func (c *Change) size() int {
	size := 120 + len(c.Op) + 8*len(c.Keys)
	for _, row := range c.Rows {
		size += 64 + len(row.Key) + len(row.Value)
	}
	return size
}

// Hash identifies a key in a Change. It is FNV-1a, and the same on every node.
func Hash(sub ids.Subgroup, key []byte) uint64 {
	const offset, prime = 14695981039346656037, 1099511628211
	h := (offset ^ uint64(sub)) * prime
	for _, c := range key {
		h = (h ^ uint64(c)) * prime
	}
	return h
}

// A Journal holds a replica's recent changes in memory. A gateway uses the journal to tell routers
// without a replica which of their cached rows have changed. The journal records only while it has
// such users. It also keeps the dirty sets and the captures of moves and backups up to date. A
// Journal is safe for concurrent use.
//
// A change enters the journal before the change is visible in the index. In the other order, a
// gateway could report that a router's cache is current as of a timestamp, and leave out the change
// with that timestamp.
type Journal struct {
	mu      sync.Mutex
	users   int
	last    hlc.Timestamp // timestamp of the latest operation
	from    hlc.Timestamp // changes has every change after this time
	changes []Change
	bytes   int

	dirty    map[ids.Subgroup][]*DirtySet
	captures []*Capture
}

// Retain starts recording until the caller calls release.
func (j *Journal) Retain() (release func()) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.users++
	return func() {
		j.mu.Lock()
		defer j.mu.Unlock()
		j.users--
		if j.users == 0 {
			j.from = j.last
			j.changes = nil
			j.bytes = 0
		}
	}
}

// begin announces the timestamp of an operation, and reports whether the journal has a user. If
// so, the caller must report what the operation changes, or a router would keep a stale row.
func (j *Journal) begin(at hlc.Timestamp) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.last = at
	if j.users == 0 {
		j.from = at
	}
	return j.users > 0 || len(j.dirty) > 0 || len(j.captures) > 0
}

func (j *Journal) add(c Change, keys [][]byte) {
	if !j.markDirty(c.Sub, c.At, keys) {
		return
	}
	c.Op = bytes.Clone(c.Op)
	c.Keys = make([]uint64, len(keys))
	for i, key := range keys {
		c.Keys[i] = Hash(c.Sub, key)
		if family := index.Family(key); family != nil {
			c.Keys = append(c.Keys, Hash(c.Sub, family))
		}
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.changes = append(j.changes, c)
	j.bytes += c.size()
	for j.bytes > journalBytes {
		j.from = j.changes[0].At
		j.bytes -= j.changes[0].size()
		j.changes = j.changes[1:]
	}
}

// markDirty tells the dirty sets of a subgroup that keys have changed, and reports whether the journal has users.
func (j *Journal) markDirty(sub ids.Subgroup, at hlc.Timestamp, keys [][]byte) (hasUsers bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, d := range j.dirty[sub] {
		d.addLocked(at, keys)
	}
	return j.users > 0
}

// After returns the changes after t, oldest first. The caller must not modify them. If complete is
// false, the journal has dropped some of those changes, and a cache from the time t must be
// discarded.
func (j *Journal) After(t hlc.Timestamp) (changes []Change, complete bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	i := len(j.changes)
	for i > 0 && j.changes[i-1].At > t {
		i--
	}
	return slices.Clip(j.changes[i:]), t >= j.from
}

// keyRecorder is a Writer that notes the keys written through it.
type keyRecorder struct {
	index.Writer
	journal *Journal
	sub     ids.Subgroup
	at      hlc.Timestamp
	advisor statemachine.CacheAdvisor // may be nil

	keys   [][]byte
	echoed []Row
}

func (r *keyRecorder) note(key []byte) []byte {
	r.keys = append(r.keys, bytes.Clone(key))
	return key
}

// noteUnversioned is note for an unversioned key.
func (r *keyRecorder) noteUnversioned(key []byte) []byte {
	r.journal.saveUnversioned(r.Writer, r.sub, key, r.at)
	return r.note(key)
}

// noteRow is note for a versioned key.
func (r *keyRecorder) noteRow(key, value []byte, deleted bool) []byte {
	r.note(key)
	if r.advisor != nil && r.advisor.Echoes(r.sub, key) {
		r.echoed = append(r.echoed, Row{Key: r.keys[len(r.keys)-1], Value: bytes.Clone(value), Deleted: deleted})
	}
	return key
}

func (r *keyRecorder) Put(key, value []byte) { r.Writer.Put(r.noteRow(key, value, false), value) }
func (r *keyRecorder) Add(key, value []byte) { r.Writer.Add(r.noteRow(key, value, false), value) }
func (r *keyRecorder) Delete(key []byte)     { r.Writer.Delete(r.noteRow(key, nil, true)) }

func (r *keyRecorder) PutUnversioned(key, value []byte) {
	r.Writer.PutUnversioned(r.noteUnversioned(key), value)
}

func (r *keyRecorder) DeleteUnversioned(key []byte) {
	r.Writer.DeleteUnversioned(r.noteUnversioned(key))
}
