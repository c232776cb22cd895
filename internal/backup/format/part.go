package format

import (
	"bytes"
	"encoding/binary"
	"sync"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
	"dfs/shards/statemachine"
)

// A Part has some of the rows of a run. It is encoded in CBOR, and each of its structs as an array of its fields.
type Part struct {
	_        struct{} `cbor:",toarray"`
	Sections []Section
	Blobs    []Blob
}

// A Section has the changes of the keys [From, To) of a subgroup, from the timestamp After to the
// cut of the run's attempt.
type Section struct {
	_        struct{} `cbor:",toarray"`
	Sub      ids.Subgroup
	From, To []byte        // an empty To means no bound
	After    hlc.Timestamp // 0 if the chain has nothing of these keys yet
	Rows     Rows          // by key, and oldest first within a key; a key may continue in the next part

	// If Listed is set, Rows and Unchanged together name all keys of the range, and a reader must
	// delete any other key.
	//
	// Suppose that a file is deleted during a long outage of the backup, and the cluster then
	// discards that part of its history. No row records the deletion any more. Without the list, a
	// restore would bring the file back.
	Listed    bool
	Unchanged [][]byte

	// If Described is set, Descriptions replaces the subgroup's streams.Descriptions. Those rows
	// have no history from which a run could take the changes, so the run uploads all of them.
	Described    bool
	Descriptions Rows
}

// A Row is a version of a key. In the cluster, the value of a row with data has a position in a
// replica's log. Such positions mean nothing in a backup, so the stored position is 0, or
// record.Nowhere if the cluster had erased the data. Readers find the data by the name that DataOf
// returns. The checksum in the value covers exactly the row's data.
type Row struct {
	Key, Value []byte
	Since      hlc.Timestamp
	Deleted    bool
}

// Append appends the encoding of a row.
func (r Row) Append(b []byte) []byte {
	b = codec.AppendBytes(b, r.Key)
	b = codec.AppendBytes(b, r.Value)
	b = binary.BigEndian.AppendUint64(b, uint64(r.Since))
	return codec.AppendBool(b, r.Deleted)
}

// DecodeRow is the inverse of Row.Append. The result shares the memory of the decoder.
func DecodeRow(d *codec.Decoder) Row {
	r := Row{Key: d.Bytes(d.Len()), Value: d.Bytes(d.Len())}
	if since := d.Take(8); len(since) == 8 {
		r.Since = hlc.Timestamp(binary.BigEndian.Uint64(since))
	}
	r.Deleted = d.Bool()
	return r
}

// Rows is encoded as one byte string. A reader decodes all rows of a chain even to find a single
// file. With a CBOR array for each row, decoding the arrays would take a quarter of the reader's
// time.
type Rows []Row

// MarshalBinary implements encoding.BinaryMarshaler.
func (rows Rows) MarshalBinary() ([]byte, error) {
	b := binary.AppendUvarint(nil, uint64(len(rows)))
	for _, r := range rows {
		b = r.Append(b)
	}
	return b, nil
}

// UnmarshalBinary implements encoding.BinaryUnmarshaler.
func (rows *Rows) UnmarshalBinary(b []byte) error {
	const leastBytes = 11 // of a row
	d := codec.NewDecoder(bytes.Clone(b))
	*rows = codec.List(d.Count(len(b)/leastBytes), func() Row { return DecodeRow(&d) })
	if !d.Done() {
		return errs.New(errs.Corrupt, "malformed rows")
	}
	return nil
}

// A Blob says where in a pack a range of the data of one write is.
type Blob struct {
	_        struct{} `cbor:",toarray"`
	Write    statemachine.WriteID
	Off, Len int // within the data of that write
	Pack     int // of the same run
	PackOff  int // within the contents of that pack
}

// DataOf returns the place in the local log of the data that a row refers to, and a name for that
// data. ok is false if the row has no data.
//
// The name identifies the original write, and is the same on every replica. So a row can refer to
// data that another node has uploaded in an earlier round.
func DataOf(sub ids.Subgroup, key, value []byte, since hlc.Timestamp) (
	ref statemachine.DataRef, id statemachine.DataID, ok bool,
) {
	if ref, ok = (fsmachine.Machine{}).Reference(sub, key, value); !ok || ref.Len == 0 {
		return ref, id, false
	}
	// The row belongs to a stream. No other row shares its data, so the subgroup and the row's
	// timestamp suffice as a name. The top bit keeps the name apart from inode numbers.
	if id, ok = (fsmachine.Machine{}).Identify(sub, key, value); !ok {
		id = statemachine.DataID{Write: statemachine.WriteID{1<<63 | uint64(sub), uint64(since)}, Len: ref.Len}
	}
	return ref, id, true
}

// Written returns the timestamp of the operation that wrote some data.
func Written(id statemachine.DataID) hlc.Timestamp { return hlc.Timestamp(id.Write[1]) }

// Encode returns the contents of the part's object.
func (p *Part) Encode() []byte { return rpc.Marshal(p) }

// partBuffers has the buffers for the contents of parts. A new buffer for each part would cost a tenth of the time for
// which dfs backup get reads the metadata.
var partBuffers = sync.Pool{New: func() any { return new([]byte) }}

// DecryptPart is Decrypt followed by DecodePart.
func DecryptPart(name string, object []byte, keys Identities, round Round, run Run) (*Part, error) {
	buf := partBuffers.Get().(*[]byte)
	defer partBuffers.Put(buf)
	contents, err := decrypt(name, object, keys, buf)
	if err != nil {
		return nil, err
	}
	return DecodePart(contents, round, run)
}

// DecodePart parses the contents of a part of a run. round is the round that lists the run. The result shares no
// memory with contents. DecodePart fails with errs.Corrupt.
func DecodePart(contents []byte, round Round, run Run) (*Part, error) {
	p, err := rpc.UnmarshalStrict[*Part](contents)
	valid := err == nil && p != nil
	for i := 0; valid && i < len(p.Sections); i++ {
		valid = p.Sections[i].valid(round.Shards)
	}
	for i := 0; valid && i < len(p.Blobs); i++ {
		b := p.Blobs[i]
		valid = min(b.Off, b.Len-1, b.Pack, b.PackOff) >= 0 && b.Pack < run.Packs &&
			max(b.Off, b.Len, b.PackOff) <= PackBytes
	}
	if !valid {
		return nil, errs.New(errs.Corrupt, "it is malformed")
	}
	return p, nil
}

func (s *Section) valid(shards int) bool {
	var last Row
	for _, r := range s.Rows {
		order := bytes.Compare(last.Key, r.Key)
		if len(r.Key) == 0 || r.Since <= s.After || order > 0 || order == 0 && r.Since < last.Since {
			return false
		}
		last = r
	}
	for _, r := range s.Descriptions {
		if len(r.Key) == 0 {
			return false
		}
	}
	return int(s.Sub) <= shards && s.After >= 0
}
