package streams

import (
	"bytes"
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// IsDescription reports whether a key is one of the unversioned ones that a backup needs. It needs neither
// members nor senders, because those are sessions of the cluster that made the backup.
func IsDescription(key []byte) bool {
	return Unversioned(key) && tableOf(key) != tableMembers && tableOf(key) != tableSender
}

// Descriptions returns the rows of a subgroup for which IsDescription holds.
func Descriptions(r index.Reader) map[string][]byte {
	rows := map[string][]byte{}
	add := func(key, value []byte) bool {
		rows[string(key)] = bytes.Clone(value)
		return true
	}
	for _, key := range [][]byte{lossKey, forgottenKey} {
		if value, ok := r.Get(key); ok {
			add(key, value)
		}
	}
	for _, id := range List(r) {
		for _, table := range []byte{tableDeleted, tableHead, tableSpec, tableSnapshot} {
			r.Scan(id.key(table), id.key(table+1), add)
		}
	}
	return rows
}

// IDOf returns the stream that a key belongs to, which must be in one of its tables.
func IDOf(key []byte) ID {
	end := 2 + int(key[1])
	return ID{Name: string(key[2:end]), Shard: binary.BigEndian.Uint16(key[end:])}
}

// forgottenKey holds when a persistent stream of the shard was last deleted, or got another specification.
var forgottenKey = []byte{keyPrefix, 0, 1}

// noteForgotten records that the shard can no longer tell what the stream was like earlier.
func (c *change) noteForgotten() {
	if !c.head.volatile {
		putTime(c.w, forgottenKey, c.at)
	}
}

// Restore takes a copy of the streams of a subgroup back to t, and ends each persistent one with a view without
// members at now. The copy has the Descriptions and the entries and sections of some time between t and now, and
// may have others that were trimmed by then. Restore fails with errs.Stale if a stream was trimmed beyond t,
// or was deleted or changed after t.
func Restore(w index.Writer, t, now hlc.Timestamp) error {
	if getTime(w, forgottenKey) > t {
		return errs.New(errs.Stale, "an object or a server was deleted or changed its type before the upload")
	}
	for _, id := range List(w) {
		h, exists := getHead(w, id)
		if !exists || h.deleted || h.created > t {
			deleteWhere(w, id.key(0), id.key(0xff), func(key []byte) bool { return tableOf(key) != tableDeleted })
			if exists && lostAt(w, id) != 0 {
				putTime(w, id.key(tableDeleted), now)
			}
			continue
		}
		if h.start.Time > t {
			return errs.New(errs.Stale, "the object or server %q had dropped its updates up to then", id.Name)
		}
		c := change{w: w, at: now, id: id, head: h}
		c.restore(t)
		w.PutUnversioned(id.key(tableHead), c.head.encode())
	}
	return nil
}

// restore is Restore for one stream.
func (c *change) restore(t hlc.Timestamp) {
	w := c.w
	id := c.id
	h := &c.head
	timeOf := func(key []byte) hlc.Timestamp { return hlc.Timestamp(binary.BigEndian.Uint64(key[len(id.key(0)):])) }
	deleteTable := func(table byte, garbage func(key []byte) bool) {
		deleteWhere(w, id.key(table), id.key(table+1), garbage)
	}
	deleteTable(tableEntry, func(key []byte) bool { return timeOf(key) <= h.start.Time || timeOf(key) > t })
	deleteTable(tableSnapshot, func(key []byte) bool { return timeOf(key) < h.start.Time || timeOf(key) > t })
	snapshots := getSnapshots(w, id, 0)
	deleteTable(tableSection, func(key []byte) bool {
		number := int(binary.BigEndian.Uint32(key[len(key)-4:]))
		return !slices.ContainsFunc(snapshots, func(s Snapshot) bool { return s.Time == timeOf(key) && number < s.Chunks })
	})
	h.ready = false
	h.nextSender = 0
	h.uploader = MemberID{}
	h.upload = Snapshot{}
	if h.volatile {
		return
	}
	h.last = h.start
	if key, _, ok := w.Last(id.key(tableEntry), id.key(tableEntry+1)); ok {
		ScanEntries(w, id, timeOf(key)-1, func(e Entry, _ DataRef) bool {
			h.last = e.Position
			return false
		})
	}
	c.add(Entry{Epoch: h.epoch}, 1)
}

// Lose deletes a stream from a copy that lacks some of its data. It then counts as lost (ST7).
func Lose(w index.Writer, id ID, now hlc.Timestamp) {
	deleteWhere(w, id.key(0), id.key(0xff), func([]byte) bool { return true })
	DeclareLoss(w, now)
}

func deleteWhere(w index.Writer, from, to []byte, garbage func(key []byte) bool) {
	var keys [][]byte
	w.Scan(from, to, func(key, _ []byte) bool {
		if garbage(key) {
			keys = append(keys, bytes.Clone(key))
		}
		return true
	})
	for _, key := range keys {
		deleteRow(w, key)
	}
}

func deleteRow(w index.Writer, key []byte) {
	if hasData(key) {
		w.Delete(key)
	} else {
		w.DeleteUnversioned(key)
	}
}
