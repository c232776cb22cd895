package namespace

import (
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A Hold is a snapshot as garbage collection sees it: found by its timestamp, and without a name.
type Hold struct {
	At  hlc.Timestamp
	Dir ids.Ino
	// Removed means that the snapshot is gone and retains nothing. Its scope stays until DropScope,
	// because it tells the mounts that have pinned the timestamp which inodes are left there.
	Removed bool
}

// HoldAt returns the hold on a timestamp, if there is one.
func HoldAt(r index.Reader, at hlc.Timestamp) (Hold, bool) {
	key := timeKey(tableHold, at)
	if v, ok := r.Get(key); ok {
		return mustHold(key, v), true
	}
	return Hold{}, false
}

// SnapshotAt returns the directory that has a snapshot with a timestamp, or 0.
func SnapshotAt(r index.Reader, at hlc.Timestamp) ids.Ino {
	if h, _ := HoldAt(r, at); !h.Removed {
		return h.Dir
	}
	return 0
}

// Holds returns all holds, oldest first.
func Holds(r index.Reader) (all []Hold) {
	r.Scan(timeKey(tableHold, 0), []byte{tableHold + 1}, func(k, v []byte) bool {
		all = append(all, mustHold(k, v))
		return true
	})
	return all
}

// HoldsChanged returns when a snapshot was last taken, narrowed to its scope or removed, or 0.
func HoldsChanged(r index.Reader) hlc.Timestamp {
	v, _ := r.Get(holdsChangedKey)
	at, _ := binary.Uvarint(v)
	return hlc.Timestamp(at)
}

// SnapshotTimes returns the timestamps of the snapshots of the whole filesystem in ascending order.
func SnapshotTimes(r index.Reader) (times []hlc.Timestamp) {
	for _, h := range Holds(r) {
		if h.Dir == ids.RootIno {
			times = append(times, h.At)
		}
	}
	return times
}

// Coverage tells which snapshots retain the rows of an inode, for a caller that asks about many. It is
// not safe for concurrent use.
type Coverage struct {
	r      index.Reader
	holds  []Hold
	scopes map[scopeRow][]byte // up to maxCachedScopeRows of those read from r
}

const maxCachedScopeRows = 1 << 16

// NewCoverage returns the coverage in a state that does not change. It needs only RetentionRows and
// HorizonRows.
func NewCoverage(r index.Reader) *Coverage {
	holds := slices.DeleteFunc(Holds(r), func(h Hold) bool { return h.Removed })
	return &Coverage{r, holds, map[scopeRow][]byte{}}
}

// Times yields the timestamps in [since, until) at which a snapshot retains an inode, in ascending order.
// Rows that belong to no inode have ino 0. After a failed read, every snapshot counts.
func (c *Coverage) Times(ino ids.Ino, since, until hlc.Timestamp) iter.Seq[hlc.Timestamp] {
	return func(yield func(hlc.Timestamp) bool) {
		i := sort.Search(len(c.holds), func(i int) bool { return c.holds[i].At >= since })
		for ; i < len(c.holds) && c.holds[i].At < until; i++ {
			held := c.holds[i].visibility(c.get, ino) != Invisible || c.r.Err() != nil
			if held && !yield(c.holds[i].At) {
				return
			}
		}
	}
}

// Any reports whether Times yields anything.
func (c *Coverage) Any(ino ids.Ino, since, until hlc.Timestamp) bool {
	for range c.Times(ino, since, until) {
		return true
	}
	return false
}

func (c *Coverage) get(row scopeRow) []byte {
	value, ok := c.scopes[row]
	if !ok {
		if len(c.scopes) == maxCachedScopeRows {
			clear(c.scopes)
		}
		value = slices.Clone(row.get(c.r))
		c.scopes[row] = value
	}
	return value
}

var holdsChangedKey = []byte{tableHold}

func (c *change) touchHolds() { c.put(holdsChangedKey, binary.AppendUvarint(nil, uint64(c.now))) }

func (c *change) putHold(h Hold) {
	if key := timeKey(tableHold, h.At); h.Removed && h.Dir == ids.RootIno { // it has no scope
		c.delete(key)
	} else {
		c.put(key, codec.AppendBool(binary.AppendUvarint(nil, uint64(h.Dir)), h.Removed))
	}
	c.touchHolds()
}

func mustHold(k, v []byte) Hold {
	d := decoder{codec.NewDecoder(v)}
	h := Hold{At: keyTime(k), Dir: d.ino(), Removed: d.Bool()}
	if !d.Done() {
		panicf("T6: malformed hold record %x", v)
	}
	return h
}
