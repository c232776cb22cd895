package retain

import (
	"encoding/binary"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// MaxPurge is the maximum number of files in a Purge, and MaxPurgePath the maximum number of bytes
// in its path.
const MaxPurge, MaxPurgePath = 1024, 4096

// maxNodes is the maximum length of ReportErasure.Nodes.
const maxNodes = 4096

// Purge makes the contents of files unreadable, snapshots included (T14). It serves to destroy data
// such as a leaked key.
//
// A file without links loses all of its contents, even if it is open. A file with links loses the
// versions before its PurgedFile.Before, but never its current contents. So the purge of a deleted
// name does not destroy a file that still has another name. PurgedFile.Partly treats any file as one with links.
//
// Operations with the same ID share one audit record, and are safe to repeat. Result: none. Errors:
// Invalid.
type Purge struct {
	PurgeRequest `cbor:"1,keyasint,omitzero"`
	Files        []PurgedFile `cbor:"2,keyasint,omitempty"` // in strictly ascending order
}

// A PurgeRequest is what the audit record of a purge says about its origin.
type PurgeRequest struct {
	ID     uint64     `cbor:"1,keyasint,omitempty"` // chosen at random by the caller
	Origin ids.NodeID `cbor:"2,keyasint,omitempty"` // the node or client of the caller's mount
	UID    uint32     `cbor:"3,keyasint,omitempty"`
	Path   string     `cbor:"4,keyasint,omitempty"` // relative to the root
	Total  uint64     `cbor:"5,keyasint,omitempty"` // number of files, in all operations with this ID
	// Spared is the number of files that may have been at the path, and that the purge has left.
	Spared uint64 `cbor:"6,keyasint,omitempty"`
}

// A PurgedFile is a regular file, and the timestamp from which it keeps its contents if it has links.
type PurgedFile struct {
	Ino    ids.Ino       `cbor:"1,keyasint,omitempty"`
	Before hlc.Timestamp `cbor:"2,keyasint,omitempty"`
	Partly bool          `cbor:"3,keyasint,omitempty"` // the file keeps those contents even without links
}

// A PurgeRecord is the audit record of a purge. It is never deleted.
type PurgeRecord struct {
	PurgeRequest
	At     hlc.Timestamp // of the latest operation with this ID
	Number uint64        // the value of Purges after that operation
}

// ReportErasure records how far a node has got with removing purged data from its disks. For
// example, if Purges is 3, the disks have none of the data that the first three Purge operations
// made unreadable. Result: none.
//
// A node's number can fall, because the node may receive data from a peer that has not erased it
// yet. But once all Nodes have reached a number at the same time, no peer has such data to send,
// and ErasedOn stays at or above that number.
//
// The erasures of release 0.2.0 may have missed data, so each node repeats its erasure after the upgrade. The first
// report in dataformat.EndTimes therefore begins a new count, in which no earlier report has a part. Until then,
// ErasedOn goes by a node's own report, even if all nodes have once reached a greater number.
type ReportErasure struct {
	Node   ids.NodeID   `cbor:"1,keyasint,omitempty"`
	Purges uint64       `cbor:"2,keyasint,omitempty"`
	Nodes  []ids.NodeID `cbor:"3,keyasint,omitempty"` // all nodes of the cluster
}

// Encode implements Op.
func (o Purge) Encode() []byte { return opcode.Encode(opcode.Purge, o) }

// Since implements dataformat.Versioned.
func (o Purge) Since() dataformat.Format {
	if o.Spared != 0 || slices.ContainsFunc(o.Files, func(f PurgedFile) bool { return f.Partly }) {
		return dataformat.EndTimes
	}
	return dataformat.First
}

func (o Purge) inRange() bool {
	isNegative := func(f PurgedFile) bool { return f.Before < 0 }
	return len(o.Path) <= MaxPurgePath && len(o.Files) <= MaxPurge && !slices.ContainsFunc(o.Files, isNegative)
}

// Encode implements Op.
func (o ReportErasure) Encode() []byte { return opcode.Encode(opcode.ReportErasure, o) }

func (o ReportErasure) inRange() bool { return len(o.Nodes) <= maxNodes }

func (p PurgeRecord) encode() []byte {
	b := codec.AppendUvarints(nil, p.ID, uint64(p.Origin), uint64(p.UID), p.Total)
	b = codec.AppendBytes(b, p.Path)
	b = codec.AppendUvarints(b, uint64(p.At), p.Number)
	if p.Spared != 0 {
		b = binary.AppendUvarint(b, p.Spared)
	}
	return b
}

func mustPurgeRecord(value []byte) (p PurgeRecord) {
	d := decoder{codec.NewDecoder(value)}
	p.PurgeRequest = PurgeRequest{
		ID: d.Uvarint(), Origin: d.node(), UID: d.Uint32(), Total: d.Uvarint(), Path: d.String(MaxPurgePath),
	}
	p.At = d.timestamp()
	p.Number = d.Uvarint()
	if d.Len() > 0 {
		p.Spared = d.Uvarint()
	}
	if !d.Done() {
		panicf("T6: malformed audit record %x", value)
	}
	return p
}

func (o Purge) apply(tx Tx) (errs.Kind, []byte) {
	auditKey := binary.BigEndian.AppendUint64([]byte{table.Audit}, o.ID)
	if v, ok := tx.Before().Get(auditKey); ok {
		if first := mustPurgeRecord(v); first.Origin != o.Origin || first.UID != o.UID || first.Path != o.Path {
			return errs.Invalid, nil // a reused ID must not overwrite the audit record of another purge
		}
	}
	previous := ids.Ino(0)
	last := tx.Tree().LastInode()
	for _, f := range o.Files {
		if f.Ino <= previous || f.Ino > last {
			return errs.Invalid, nil
		}
		previous = f.Ino
		before := hlc.Latest
		if f.Partly || tx.Tree().Inode(f.Ino).Linked {
			before = min(f.Before, tx.Now())
		}
		// The bound only advances. A lower bound would allow reads of versions whose data may
		// already be erased.
		if before > purgedBefore(tx.Before(), f.Ino) {
			tx.Put(PurgedKey(f.Ino), binary.AppendUvarint(nil, uint64(before)))
		}
	}
	number := Purges(tx.Before()) + 1
	tx.Put([]byte{table.Purged}, binary.AppendUvarint(nil, number))
	tx.Put(auditKey, PurgeRecord{o.PurgeRequest, tx.Now(), number}.encode())
	return errs.OK, nil
}

func (o ReportErasure) apply(tx Tx) (errs.Kind, []byte) {
	count := firstCount
	if tx.Format() >= dataformat.EndTimes {
		count = secondCount
	}
	everywhere := max(o.Purges, count.erasedOn(tx.Before(), o.Node))
	for _, node := range o.Nodes {
		if node != o.Node {
			everywhere = min(everywhere, count.erasedOn(tx.Before(), node))
		}
	}
	tx.Put([]byte(count), binary.AppendUvarint(nil, everywhere))
	tx.Put(count.key(o.Node), binary.AppendUvarint(nil, o.Purges))
	return errs.OK, nil
}

// An erasureCount is the key of the number that all nodes have reached, and the prefix of each node's key.
type erasureCount string

const (
	firstCount  = erasureCount(table.Erasure)
	secondCount = firstCount + "\x02"
)

func (c erasureCount) key(node ids.NodeID) []byte {
	return binary.BigEndian.AppendUint32([]byte(c), uint32(node))
}

func (c erasureCount) erasedOn(r index.Reader, node ids.NodeID) uint64 {
	return max(numberAt(r, c.key(node)), numberAt(r, []byte(c)))
}

// numberAt returns the number that is stored under key, or 0.
func numberAt(r index.Reader, key []byte) uint64 {
	v, ok := r.Get(key)
	n, size := binary.Uvarint(v)
	if ok && size != len(v) {
		panicf("T6: malformed record %x under key %x", v, key)
	}
	return n
}

// Purges returns the number of Purge operations so far.
func Purges(r index.Reader) uint64 { return numberAt(r, []byte{table.Purged}) }

// purgedBefore returns the timestamp before which a file's contents are purged. The result is 0 if
// nothing is purged, and hlc.Latest if even the current contents are purged.
func purgedBefore(r index.Reader, ino ids.Ino) hlc.Timestamp {
	// Most clusters have had no purge. A client then needs this one cached row, and no round trip
	// for each file.
	if Purges(r) == 0 {
		return 0
	}
	return hlc.Timestamp(numberAt(r, PurgedKey(ino)))
}

// PurgedKey returns the key of the row that exists if any version of a file has been purged.
func PurgedKey(ino ids.Ino) []byte { return table.InoKey(table.Purged, ino, 0) }

// PartlyPurged returns the files of which a purge has spared the later versions, in ascending order.
func PartlyPurged(r index.Reader) (files []PurgedFile) {
	r.Scan(PurgedKey(0), []byte{table.Purged + 1}, func(k, _ []byte) bool {
		if before := hlc.Timestamp(numberAt(r, k)); before != hlc.Latest {
			files = append(files, PurgedFile{Ino: table.KeyIno(k), Before: before})
		}
		return true
	})
	return files
}

// ErasedOn returns the number of Purge operations whose data is not on a node; see ReportErasure.
func ErasedOn(r index.Reader, node ids.NodeID) uint64 {
	if _, begun := r.Get([]byte(secondCount)); begun {
		return secondCount.erasedOn(r, node)
	}
	if _, reported := r.Get(firstCount.key(node)); reported {
		return numberAt(r, firstCount.key(node))
	}
	return numberAt(r, []byte(firstCount))
}

// EarlyPurges returns the greatest number of Purge operations that a node had erased before dataformat.EndTimes.
func EarlyPurges(r index.Reader) uint64 {
	most := numberAt(r, []byte(firstCount))
	r.Scan(firstCount.key(0), []byte(secondCount), func(k, _ []byte) bool {
		most = max(most, numberAt(r, k))
		return true
	})
	return most
}

// PurgeRecords returns all audit records, in the order of their IDs.
func PurgeRecords(r index.Reader) (records []PurgeRecord) {
	from, to := table.Range(table.Audit)
	r.Scan(from, to, func(_, v []byte) bool {
		records = append(records, mustPurgeRecord(v))
		return true
	})
	return records
}

// IsPurge reports whether an encoded operation is a Purge.
func IsPurge(op []byte) bool { return opcode.Of(op) == opcode.Purge }
