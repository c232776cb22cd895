package namespace

import (
	"encoding/binary"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// MaxPurge is the maximum number of files in a Purge, and MaxPurgePath that of bytes in its path.
const MaxPurge, MaxPurgePath = 1024, 4096

// Purge makes the contents of files unreadable, snapshots included (T14). A file without links loses
// all of its contents, even if it is open. Any other loses those before its PurgedFile.Before, but
// not the current ones. Operations with the same ID share one audit record, and are safe to repeat.
// Result: none. Errors: Invalid.
type Purge struct {
	PurgeRequest
	Files []PurgedFile // in strictly ascending order
}

// A PurgeRequest is what the audit record of a purge says about its origin.
type PurgeRequest struct {
	ID     uint64     // chosen at random by the caller
	Origin ids.NodeID // the node or client of the caller's mount
	UID    uint32
	Path   string // relative to the root
	Total  uint64 // number of files, in all operations with this ID
}

// A PurgedFile is a regular file, and the timestamp from which it keeps its contents if it has links.
type PurgedFile struct {
	Ino    ids.Ino
	Before hlc.Timestamp
}

// A PurgeRecord is the audit record of a purge. It is never deleted.
type PurgeRecord struct {
	PurgeRequest
	At     hlc.Timestamp // of the latest operation with this ID
	Number uint64        // the value of Purges after that operation
}

// ReportErasure records that the disks of a node have none of the data that the first Purges
// operations of type Purge made unreadable. The number can fall when the node receives data, but not
// below one that all of Nodes have reached at the same time: then no node has such data to send.
// Result: none.
type ReportErasure struct {
	Node   ids.NodeID
	Purges uint64
	Nodes  []ids.NodeID // all nodes of the cluster
}

// Encode implements Op.
func (o Purge) Encode() []byte {
	b := binary.AppendUvarint(o.PurgeRequest.append([]byte{byte(codePurge)}), uint64(len(o.Files)))
	for _, f := range o.Files {
		b = codec.AppendUvarints(b, uint64(f.Ino), uint64(f.Before))
	}
	return b
}

// Encode implements Op.
func (o ReportErasure) Encode() []byte {
	return codec.AppendList(codec.AppendUvarints([]byte{byte(codeReportErasure)}, uint64(o.Node), o.Purges), o.Nodes)
}

func (q PurgeRequest) append(b []byte) []byte {
	return codec.AppendBytes(codec.AppendUvarints(b, q.ID, uint64(q.Origin), uint64(q.UID), q.Total), q.Path)
}

func (d *decoder) purgeRequest() PurgeRequest {
	return PurgeRequest{
		ID: d.Uvarint(), Origin: d.node(), UID: d.Uint32(), Total: d.Uvarint(), Path: d.String(MaxPurgePath),
	}
}

func (d *decoder) purgeOp(c code) Op {
	if c == codeReportErasure {
		return ReportErasure{Node: d.node(), Purges: d.Uvarint(), Nodes: d.nodes()}
	}
	file := func() PurgedFile { return PurgedFile{d.ino(), d.timestamp()} }
	return Purge{d.purgeRequest(), codec.List(d.Count(MaxPurge), file)}
}

func (o Purge) apply(c *change) (errs.Kind, []byte) {
	auditKey := binary.BigEndian.AppendUint64([]byte{tableAudit}, o.ID)
	if v, ok := c.r.Get(auditKey); ok {
		d := decoder{codec.NewDecoder(v)}
		if first := d.purgeRequest(); first.Origin != o.Origin || first.UID != o.UID || first.Path != o.Path {
			return errs.Invalid, nil // it would replace the record of another purge
		}
	}
	previous, next := ids.Ino(0), loadCounters(c.r).next
	for _, f := range o.Files {
		if f.Ino <= previous || f.Ino >= next {
			return errs.Invalid, nil
		}
		previous = f.Ino
		before := hlc.Latest
		if n, err := Stat(c.r, f.Ino); err == nil && n.Nlink > 0 {
			before = min(f.Before, hlc.Timestamp(c.now))
		}
		if before > PurgedBefore(c.r, f.Ino) {
			c.put(PurgedKey(f.Ino), binary.AppendUvarint(nil, uint64(before)))
		}
	}
	number := Purges(c.r) + 1
	c.put([]byte{tablePurged}, binary.AppendUvarint(nil, number))
	c.put(auditKey, codec.AppendUvarints(o.PurgeRequest.append(nil), uint64(c.now), number))
	return errs.OK, nil
}

func (o ReportErasure) apply(c *change) (errs.Kind, []byte) {
	everywhere := max(o.Purges, ErasedOn(c.r, o.Node))
	for _, node := range o.Nodes {
		if node != o.Node {
			everywhere = min(everywhere, ErasedOn(c.r, node))
		}
	}
	c.put([]byte{tableErasure}, binary.AppendUvarint(nil, everywhere))
	c.put(erasureKey(o.Node), binary.AppendUvarint(nil, o.Purges))
	return errs.OK, nil
}

func erasureKey(node ids.NodeID) []byte {
	return binary.BigEndian.AppendUint32([]byte{tableErasure}, uint32(node))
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
func Purges(r index.Reader) uint64 { return numberAt(r, []byte{tablePurged}) }

// PurgedBefore returns the timestamp before which a file's contents are purged. It is 0 if none are,
// and hlc.Latest if the current ones are too.
func PurgedBefore(r index.Reader, ino ids.Ino) hlc.Timestamp {
	if Purges(r) == 0 { // one cached row serves all files
		return 0
	}
	return hlc.Timestamp(numberAt(r, PurgedKey(ino)))
}

// PurgedKey returns the key of the row that exists if any version of a file has been purged.
func PurgedKey(ino ids.Ino) []byte { return inoKey(tablePurged, ino, 0) }

// Purged reports whether a file's contents at a timestamp, or the current ones for hlc.Latest, are
// purged according to the newest state r. A read is valid only if this is false afterwards (T14).
func Purged(r index.Reader, ino ids.Ino, at hlc.Timestamp) bool {
	return min(at, hlc.Latest-1) < PurgedBefore(r, ino)
}

// ErasedOn returns the number of Purge operations whose data is not on a node; see ReportErasure.
func ErasedOn(r index.Reader, node ids.NodeID) uint64 {
	return max(numberAt(r, erasureKey(node)), numberAt(r, []byte{tableErasure}))
}

// PurgeRecords returns all audit records, in the order of their IDs.
func PurgeRecords(r index.Reader) (records []PurgeRecord) {
	from, to := tableRange(tableAudit)
	r.Scan(from, to, func(_, v []byte) bool {
		d := decoder{codec.NewDecoder(v)}
		records = append(records, PurgeRecord{d.purgeRequest(), d.timestamp(), d.Uvarint()})
		if !d.Done() {
			panicf("T6: malformed audit record %x", v)
		}
		return true
	})
	return records
}

// IsPurge reports whether an encoded operation is a Purge.
func IsPurge(op []byte) bool { return len(op) > 0 && code(op[0]) == codePurge }
