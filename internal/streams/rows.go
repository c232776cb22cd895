package streams

import (
	"bytes"
	"encoding/binary"

	"dfs/internal/index"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// keyPrefix is the first byte of every key. File contents use other ones.
const keyPrefix = 't'

// The tables of a stream; see the package comment.
const (
	tableSection  = 'c'
	tableDeleted  = 'd'
	tableEntry    = 'e'
	tableHead     = 'h'
	tableMembers  = 'm'
	tableSpec     = 'p'
	tableSender   = 'r'
	tableSnapshot = 's'
)

// DataRef locates data in the local log; see statemachine.DataRef.
type DataRef struct {
	LSN uint64
	Off int
	Len int
	Sum checksum.Sum // exact, because a row has all data of its operation
}

// refSize is the length of an encoded DataRef, with which the values of sections and entries begin.
const refSize = 20

// appendRef stores no position for empty data. Nothing reads it, and a move does not copy the record.
func appendRef(b []byte, ref DataRef) []byte {
	if ref.Len == 0 {
		ref = DataRef{}
	}
	b = binary.LittleEndian.AppendUint64(b, ref.LSN)
	b = binary.LittleEndian.AppendUint32(b, uint32(ref.Off))
	b = binary.LittleEndian.AppendUint32(b, uint32(ref.Len))
	return binary.LittleEndian.AppendUint32(b, ref.Sum.CRC)
}

func decodeRef(value []byte) DataRef {
	if len(value) < refSize {
		return DataRef{}
	}
	le := binary.LittleEndian
	return DataRef{
		LSN: le.Uint64(value), Off: int(le.Uint32(value[8:])), Len: int(le.Uint32(value[12:])),
		Sum: checksum.Sum{CRC: le.Uint32(value[16:])},
	}
}

// key returns the key of a table, followed by a number if one is given.
func (id ID) key(table byte, number ...uint64) []byte {
	b := append(append(make([]byte, 0, len(id.Name)+20), keyPrefix, byte(len(id.Name))), id.Name...)
	b = append(binary.BigEndian.AppendUint16(b, id.Shard), table)
	for _, n := range number {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func (id ID) sectionKey(at hlc.Timestamp, i uint32) []byte {
	return binary.BigEndian.AppendUint32(id.key(tableSection, uint64(at)), i)
}

// IsKey reports whether a key of a data shard belongs to this package.
func IsKey(key []byte) bool { return len(key) > 0 && key[0] == keyPrefix }

// tableOf returns the table of a key of this package, or 0.
func tableOf(key []byte) byte {
	if !IsKey(key) || len(key) < 2 || len(key) <= int(key[1])+4 {
		return 0
	}
	return key[int(key[1])+4]
}

// hasData reports whether a key is that of a section or an entry.
func hasData(key []byte) bool { return tableOf(key) == tableSection || tableOf(key) == tableEntry }

// Unversioned reports whether a key belongs to this package and has no history.
func Unversioned(key []byte) bool { return IsKey(key) && !hasData(key) }

// Reference returns the data that a row refers to, if any. That may be empty.
func Reference(key, value []byte) (DataRef, bool) {
	return decodeRef(value), hasData(key) && len(value) >= refSize
}

// Relocate returns the value of a row for which Reference succeeds, changed to refer to ref.
func Relocate(value []byte, ref DataRef) []byte {
	return append(appendRef(nil, ref), value[refSize:]...)
}

// References calls fn for the data of all streams in a subgroup, and returns fn's first error. That
// includes trimmed data until garbage collection has deleted the history of its rows.
func References(x *index.Index, sub ids.Subgroup, fn func(DataRef) error) (err error) {
	visit := func(key, value []byte) bool {
		if ref, ok := Reference(key, value); ok && ref.Len > 0 {
			err = fn(ref)
		}
		return err == nil
	}
	from := []byte{keyPrefix}
	to := []byte{keyPrefix + 1}
	x.At(sub, hlc.Latest).Scan(from, to, visit)
	if err == nil {
		x.Superseded(sub, from, to, func(v index.Version) bool { return visit(v.Key, v.Value) })
	}
	return err
}

// List returns the streams that have rows in a subgroup. Its cost does not depend on their length.
func List(r index.Reader) (all []ID) {
	for from := []byte{keyPrefix}; from != nil; {
		first := from
		from = nil
		r.Scan(first, []byte{keyPrefix + 1}, func(key, _ []byte) bool {
			if tableOf(key) != 0 {
				id := IDOf(key)
				all = append(all, id)
				from = id.key(0xff)
			}
			return from == nil
		})
	}
	return all
}

// head is the row that every change of a stream reads.
type head struct {
	volatile bool
	deleted  bool // Delete has begun
	ready    bool // some member is
	created  hlc.Timestamp
	last     Position
	start    Position
	appended uint64
	epoch    uint64

	nextSender uint64 // the first one that the next Trim examines

	uploader MemberID // zero unless an upload is in progress
	upload   Snapshot // the sections so far
}

func (h *head) encode() []byte {
	b := codec.AppendBool(codec.AppendBool(codec.AppendBool(make([]byte, 0, 64), h.volatile), h.deleted), h.ready)
	b = codec.AppendUvarints(AppendPosition(AppendPosition(b, h.last), h.start), uint64(h.created), h.appended, h.epoch)
	return appendSnapshot(AppendMemberID(binary.AppendUvarint(b, h.nextSender), h.uploader), h.upload)
}

func getHead(r index.Reader, id ID) (head, bool) {
	value, ok := r.Get(id.key(tableHead))
	d := codec.NewDecoder(value)
	return head{
		volatile: d.Bool(), deleted: d.Bool(), ready: d.Bool(), last: ReadPosition(&d), start: ReadPosition(&d),
		created: hlc.Timestamp(d.Uvarint()), appended: d.Uvarint(), epoch: d.Uvarint(),
		nextSender: d.Uvarint(), uploader: ReadMemberID(&d), upload: readSnapshot(&d),
	}, ok
}

func getMembers(r index.Reader, id ID) Members {
	value, _ := r.Get(id.key(tableMembers))
	d := codec.NewDecoder(value)
	return readMembers(&d)
}

// getSnapshots returns the snapshots from a time on.
func getSnapshots(r index.Reader, id ID, from hlc.Timestamp) (all []Snapshot) {
	r.Scan(id.key(tableSnapshot, uint64(from)), id.key(tableSnapshot+1), func(_, value []byte) bool {
		d := codec.NewDecoder(value)
		all = append(all, readSnapshot(&d))
		return true
	})
	return all
}

// sender is what a stream remembers of one sender.
type sender struct {
	counter uint64
	recent  []Position // of the last batches, oldest first
}

func decodeSender(value []byte) sender {
	d := codec.NewDecoder(value)
	return sender{counter: d.Uvarint(), recent: codec.List(d.Count(Window), func() Position { return ReadPosition(&d) })}
}

func (s *sender) expired(now hlc.Timestamp) bool {
	return len(s.recent) == 0 || now-s.recent[len(s.recent)-1].Time > hlc.Timestamp(SenderLifetime)
}

func (s *sender) encode() []byte {
	b := codec.AppendUvarints(make([]byte, 0, 16*(Window+1)), s.counter, uint64(len(s.recent)))
	for _, p := range s.recent {
		b = AppendPosition(b, p)
	}
	return b
}

// The functions below read a stream from a Reader of its subgroup. Most rows are unversioned, so it
// must follow the newest state (hlc.Latest): a Reader at a timestamp misses rows that change later.

func getLiveHead(r index.Reader, id ID) (head, error) {
	h, ok := getHead(r, id)
	if !ok && lostAt(r, id) != 0 {
		return head{}, LostError(id)
	}
	if !ok || h.deleted {
		return head{}, errs.New(errs.NotFound, "stream %v does not exist", id)
	}
	return h, nil
}

// GetHead returns the position of the last entry of a stream. It fails with errs.NotFound or
// errs.Lost.
func GetHead(r index.Reader, id ID) (Position, error) {
	h, err := getLiveHead(r, id)
	return h.last, err
}

// GetState returns the state of a stream. The members and snapshots may be newer than the head. It
// fails with errs.NotFound or errs.Lost.
func GetState(r index.Reader, id ID) (State, error) {
	h, err := getLiveHead(r, id)
	if err != nil {
		return State{}, err
	}
	spec, _ := r.Get(id.key(tableSpec))
	return State{
		Spec: spec, Volatile: h.volatile, Created: h.created, Head: h.last, Start: h.start, Appended: h.appended,
		Epoch: h.epoch, Members: getMembers(r, id), Snapshots: getSnapshots(r, id, h.start.Time),
	}, nil
}

// ScanEntries calls fn for the stored entries after a time, oldest first, until fn returns false.
// Each lacks its Data, which is at ref. The caller must check that they continue its chain (ST1).
func ScanEntries(r index.Reader, id ID, after hlc.Timestamp, fn func(e Entry, ref DataRef) bool) {
	r.Scan(id.key(tableEntry, uint64(after)+1), id.key(tableEntry+1), func(_, value []byte) bool {
		d := codec.NewDecoder(bytes.Clone(value[min(refSize, len(value)):]))
		return fn(ReadEntry(&d), decodeRef(value))
	})
}

// Contains reports whether a persistent stream has had a position, or has trimmed past it.
func Contains(r index.Reader, id ID, p Position) bool {
	found := isEntry(r, id, p)
	h, err := getLiveHead(r, id)
	trimmed := h.created <= p.Time && p.Time < h.start.Time && p.Version < h.start.Version
	return err == nil && (found || p == h.start || trimmed)
}

func isEntry(r index.Reader, id ID, p Position) bool {
	value, _ := r.Get(id.key(tableEntry, uint64(p.Time)))
	d := codec.NewDecoder(value[min(refSize, len(value)):])
	return len(value) > refSize && ReadPosition(&d) == p
}

// GetSection returns a section of the snapshot at a time. It fails with errs.Stale if there is none.
func GetSection(r index.Reader, id ID, at hlc.Timestamp, i uint32) (DataRef, error) {
	value, ok := r.Get(id.sectionKey(at, i))
	if !ok {
		return DataRef{}, errs.New(errs.Stale, "the snapshot of stream %v has been trimmed", id)
	}
	return decodeRef(value), nil
}
