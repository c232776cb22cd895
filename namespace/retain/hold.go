package retain

import (
	"encoding/binary"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// A Hold is a snapshot as garbage collection sees it: found by its timestamp, and without a name.
type Hold struct {
	At  hlc.Timestamp
	Dir ids.Ino
	// Removed means that the snapshot is gone and retains nothing. Its scope stays until DropScope.
	// A mount that has pinned the timestamp still reads there, and without the scope it would take
	// the inodes outside of the tree for intact, although their rows may be deleted.
	Removed bool
}

// HoldAt returns the hold on a timestamp, if there is one.
func HoldAt(r index.Reader, at hlc.Timestamp) (Hold, bool) {
	key := timeKey(table.Hold, at)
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
	r.Scan(timeKey(table.Hold, 0), []byte{table.Hold + 1}, func(k, v []byte) bool {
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

var holdsChangedKey = []byte{table.Hold}

func touchHolds(tx Tx) { tx.Put(holdsChangedKey, binary.AppendUvarint(nil, uint64(tx.Now()))) }

func putHold(tx Tx, h Hold) {
	tx.Put(timeKey(table.Hold, h.At), codec.AppendBool(binary.AppendUvarint(nil, uint64(h.Dir)), h.Removed))
	touchHolds(tx)
}

// removeHold marks a hold as Removed, or deletes it if it has no scope to drop. So a user who takes and
// removes snapshots in a loop cannot pile up holds faster than the leader drops them.
func removeHold(tx Tx, h Hold) {
	hasScope := false
	scanScope(tx.Before(), h.At, func(scopeRow, []byte) bool {
		hasScope = true
		return false
	})
	if hasScope {
		h.Removed = true
		putHold(tx, h)
		return
	}
	tx.Delete(timeKey(table.Hold, h.At))
	touchHolds(tx)
}

func mustHold(k, v []byte) Hold {
	d := decoder{codec.NewDecoder(v)}
	h := Hold{At: keyTime(k), Dir: d.ino(), Removed: d.Bool()}
	if !d.Done() {
		panicf("T6: malformed hold record %x", v)
	}
	return h
}
