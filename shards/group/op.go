package group

import (
	"encoding/binary"
	"math"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tagged"
	"dfs/versionlog/record"
)

// marker is the first byte of this package's operations. The second is one of the codes below,
// which must never change: a replica that replays an older log would misread its operations.
const marker = 0xff

const (
	codePut      = 2
	codeFence    = 3
	codeStep     = 4
	codeEnvelope = 5
)

func isCode(op []byte, code byte) bool { return len(op) >= 2 && op[0] == marker && op[1] == code }

// An Envelope carries an operation of the application, and identifies it for deduplication.
type Envelope struct {
	Origin      ids.NodeID
	Lane        byte   // each lane of an origin is deduplicated separately
	Incarnation uint32 // of the origin's process
	Mount       uint32 // incarnation of the origin's mount, for Fence
	Counter     uint64 // increases within an incarnation and lane
	Oldest      uint64 // lowest counter whose result the origin has not received
	Seals       uint64 // how many seals of the group the origin knows of
	// Format is the active format, as far as the origin or the gateway knows (GR10).
	Format dataformat.Format
	// After names earlier operations of the lane that must have succeeded (GR11). Bit i stands for
	// the counter Counter-1-i. An envelope of a format before dataformat.Conditions has no such field.
	After uint32
	// Refusal, unless it is errs.OK, takes the place of the operation and becomes its result. A
	// gateway sets it when it refuses an operation, for example on a full disk. The refusal goes
	// through the log, because another gateway may accept another copy of the same operation. The
	// log decides which copy counts. Otherwise a program could get ENOSPC for a write that has
	// taken effect.
	Refusal errs.Kind
	Op      []byte
}

// MaxAfter is the greatest difference of counters that Envelope.After can express.
const MaxAfter = 32

// EnvelopeOverhead bounds the bytes that an Envelope adds to its operation.
const EnvelopeOverhead = 64

// Encode returns the operation to submit.
func (e *Envelope) Encode() []byte {
	b := append(make([]byte, 0, EnvelopeOverhead+len(e.Op)), marker, codeEnvelope)
	b = append(binary.AppendUvarint(b, uint64(e.Format)), e.Lane) // first, so that every release finds the format
	b = codec.AppendUvarints(b, uint64(e.Origin), uint64(e.Incarnation), uint64(e.Incarnation-e.Mount),
		e.Counter, e.Counter-e.Oldest, e.Seals, uint64(e.Refusal))
	if e.Format >= dataformat.Conditions {
		b = binary.AppendUvarint(b, uint64(e.After))
	}
	return append(b, e.Op...)
}

func isEnvelope(op []byte) bool { return isCode(op, codeEnvelope) }

func decodeEnvelope(op []byte) (e Envelope, ok bool) {
	if !isEnvelope(op) {
		return e, false
	}
	d := codec.NewDecoder(op[2:])
	e.Format = dataformat.Format(d.Uint32())
	e.Lane = d.Byte()
	e.Origin = ids.NodeID(d.Uint32())
	e.Incarnation = d.Uint32()
	e.Mount = e.Incarnation - d.Uint32()
	e.Counter = d.Uvarint()
	e.Oldest = e.Counter - d.Uvarint()
	e.Seals = d.Uvarint()
	e.Refusal = errs.Kind(d.Uint32())
	if e.Format >= dataformat.Conditions {
		e.After = d.Uint32()
	}
	e.Op = d.Take(d.Len())
	return e, d.Done()
}

// Unwrap returns the application's operation inside a logged operation. origin is the node or
// client that the envelope names, or 0 if op has no envelope. ok is false for a refusal, and for
// this package's own operations.
func Unwrap(op []byte) (inner []byte, origin ids.NodeID, ok bool) {
	// A router asks whether the disks admit an operation before it puts the operation into an
	// envelope.
	if len(op) == 0 || op[0] != marker {
		return op, 0, true
	}
	e, ok := decodeEnvelope(op)
	return e.Op, e.Origin, ok && e.Refusal == errs.OK
}

// An Outcome is the result of an operation in an envelope. It is the body of errs.Duplicate.
type Outcome struct {
	Kind      errs.Kind
	Timestamp hlc.Timestamp
	Body      []byte
}

func (o *Outcome) append(b []byte) []byte {
	return codec.AppendBytes(codec.AppendUvarints(b, uint64(o.Kind), uint64(o.Timestamp)), o.Body)
}

func readOutcome(d *codec.Decoder) Outcome {
	return Outcome{Kind: errs.Kind(d.Uint32()), Timestamp: hlc.Timestamp(d.Uvarint()), Body: d.Bytes(math.MaxInt)}
}

// DecodeOutcome parses the body of errs.Duplicate. It fails with errs.Corrupt.
func DecodeOutcome(b []byte) (Outcome, error) {
	d := codec.NewDecoder(b)
	o := readOutcome(&d)
	if !d.Done() {
		return Outcome{}, errs.New(errs.Corrupt, "malformed result of a repeated operation")
	}
	return o, nil
}

// Ownership is the body of errs.Moved: the group's seal count, and the subgroups that the group
// owns. The group owns those subgroups for as long as the count stays the same.
type Ownership struct {
	Seals uint64         `cbor:"1,keyasint,omitempty"`
	Owned []ids.Subgroup `cbor:"2,keyasint,omitempty"`
}

func (o *Ownership) encode() []byte { return tagged.Marshal(o) }

// DecodeOwnership parses the body of errs.Moved. It fails with errs.Corrupt.
func DecodeOwnership(b []byte) (Ownership, error) {
	o, err := tagged.Unmarshal[Ownership](b)
	if err != nil {
		return Ownership{}, errs.Wrap(errs.Corrupt, err, "malformed list of owned subgroups")
	}
	return o, nil
}

// Put sets a registry entry if it has the given revision, and otherwise fails with errs.Stale.
// Submit it to subgroup 0 of the root group. The new revision is the operation's timestamp.
type Put struct {
	Key      string `cbor:"1,keyasint,omitempty"`
	Revision uint64 `cbor:"2,keyasint,omitempty"` // 0 if the entry must not exist
	Value    []byte `cbor:"3,keyasint,omitempty"` // empty to delete the entry
}

// Encode returns the operation to submit.
func (p Put) Encode() []byte { return tagged.Append([]byte{marker, codePut}, p) }

func decodePut(op []byte) (Put, bool) {
	p, err := tagged.Unmarshal[Put](op[2:])
	return p, err == nil && len(p.Key) <= maxRegistryKey
}

// PutKey returns the key of an encoded operation, if that is a Put.
func PutKey(op []byte) (key string, ok bool) {
	if !isCode(op, codePut) {
		return "", false
	}
	p, ok := decodePut(op)
	return p.Key, ok
}

// Fence makes all later operations of a node's mounts, up to an incarnation, fail with errs.Fenced.
type Fence struct {
	Origin ids.NodeID `cbor:"1,keyasint,omitempty"`
	Mount  uint32     `cbor:"2,keyasint,omitempty"`
}

// SkipCounter is the Origin of a Fence that stops no mount. Its Mount is a counter.
//
// A fence must reach every group, but a lock must not wait for a group that is down. So a router
// may skip that group, and then raises this counter in the registry and in the owner of subgroup 0.
// A group whose counter is behind may lack fences. Before a gateway opens a session, it gives that
// group the missing fences first, and the new counter last.
const SkipCounter ids.NodeID = 0

// Encode returns the operation to submit, to any subgroup.
func (f Fence) Encode() []byte { return tagged.Append([]byte{marker, codeFence}, f) }

func decodeFence(op []byte) (Fence, bool) {
	f, err := tagged.Unmarshal[Fence](op[2:])
	return f, err == nil
}

// An Action is one kind of Step. The values are stored in logs.
type Action byte

// The actions of a move. Each, except Revive, fails with errs.Stale if a later move or attempt has
// superseded it.
const (
	// Begin starts an attempt in the destination. It fails with errs.Exists if an attempt of the move
	// is complete, and with errs.NotEmpty if Drop must first clear an earlier attempt.
	Begin Action = 1 + iota
	// Import adds data and rows to the destination.
	Import
	// Seal ends the source's ownership.
	Seal
	// Activate starts the destination's ownership of a complete copy.
	Activate
	// Drop deletes some rows that an earlier attempt has left in the destination. If the group owns
	// the subgroup, Drop deletes some pieces of the finished move instead. The result is one byte,
	// which is 1 if the caller should repeat the Drop.
	Drop
	// Complete follows the last Import. Its timestamp must be later than that of the Seal, so that
	// the destination stamps new operations after all imported versions.
	Complete
	// Unseal gives the subgroup back to the source. A delayed Seal of the move then fails.
	Unseal
	// Discard is like Drop, for the copy that is left when the move is over. A delayed Begin of the
	// move then fails.
	Discard
	// Rewind tells the application that a subgroup has lost changes (statemachine.Rewinder). The
	// group must own the subgroup, or be about to own it.
	Rewind
	// Revive tells the application, in another subgroup, that subgroup 0 has been rewound. For
	// example, a file that was deleted in the lost time has its name again, and its shard must not
	// show the deleted contents as an empty file. Revive fails with errs.Moved unless the group
	// owns the subgroup, or has a complete copy from the move Step.Move.
	Revive
	// Borrow is an Import of data that the destination already stores. Suppose that two files share
	// their data, and the shard of one file has moved here earlier. Borrow lets the other file
	// share that data again.
	//
	// The mover has read Rows[i] in the destination's subgroup Pieces[i].With, and Pieces[i]
	// becomes the data of that row. Borrow leaves a piece out unless the group owns that subgroup
	// and the row still has the same data. The mover finds out with Replica.Piece.
	Borrow

	lastAction = Borrow
)

// A Step is one operation of a move. Submit it to the subgroup that moves.
type Step struct {
	Action  Action `cbor:"-"`
	Move    uint64 `cbor:"1,keyasint,omitempty"` // increases with each move of a subgroup
	Attempt uint64 `cbor:"2,keyasint,omitempty"` // increases with each attempt of a move
	// Seq is, for Import, Borrow and Complete, the number of earlier imports of this attempt. For
	// Rewind and Revive it is the mark; see Replica.Mark.
	Seq uint64 `cbor:"3,keyasint,omitempty"`

	// Since is for Rewind: the timestamp up to which the outdated replica had all changes when it
	// took over. Since is 0 if the group has lost nothing itself, and takes back a subgroup that a
	// lost group has changed.
	Since hlc.Timestamp `cbor:"4,keyasint,omitempty"`

	// Format is like Envelope.Format. The mover has heard from the source, so with the format of Complete,
	// a subgroup never arrives in a group that has older rules than its source.
	Format dataformat.Format `cbor:"5,keyasint,omitempty"`

	Pieces []Piece `cbor:"-"` // Import: the parts of the operation's data, in order
	Rows   []Row   `cbor:"-"` // Import: versions in ascending order for each key
}

// A Piece is the data of one record in the source's log. Rows refer to data by its position in a
// log, the LSN. The destination stores each piece at a new position, and rewrites the imported rows
// accordingly.
type Piece struct {
	LSN uint64
	Len int
	// With, unless it is 0, is another subgroup that has imported or borrowed the piece in the same
	// attempt. Len is then 0, and the two subgroups share the piece's data.
	With ids.Subgroup
}

// A Row is one version of a key. Its value may refer to pieces of this or an earlier Import.
type Row struct {
	Key, Value []byte
	Since      hlc.Timestamp
	Deleted    bool
}

// AppendRows appends the encoding of rows to b.
func AppendRows(b []byte, rows []Row) []byte {
	b = binary.AppendUvarint(b, uint64(len(rows)))
	for _, r := range rows {
		b = codec.AppendBytes(codec.AppendBytes(b, r.Key), r.Value)
		b = codec.AppendBool(binary.AppendUvarint(b, uint64(r.Since)), r.Deleted)
	}
	return b
}

// ReadRows reads what AppendRows wrote. The rows alias the decoder's input.
func ReadRows(d *codec.Decoder) []Row {
	return codec.List(d.Count(d.Len()/4), func() Row {
		key := d.Bytes(record.MaxOp)
		value := d.Bytes(record.MaxOp)
		return Row{Key: key, Value: value, Since: hlc.Timestamp(d.Uvarint()), Deleted: d.Bool()}
	})
}

// Encode returns the operation to submit. The action has a fixed position, so that isAction need
// not decode. The tagged fields follow, and then the pieces and rows, which are bulk data.
func (s *Step) Encode() []byte {
	b := codec.AppendBytes([]byte{marker, codeStep, byte(s.Action)}, tagged.Marshal(s))
	b = binary.AppendUvarint(b, uint64(len(s.Pieces)))
	for _, p := range s.Pieces {
		b = codec.AppendUvarints(b, p.LSN, uint64(p.Len), uint64(p.With))
	}
	return AppendRows(b, s.Rows)
}

// decodeStep parses a Step that came with dataLen bytes of data.
func decodeStep(op []byte, dataLen int) (Step, bool) {
	d := codec.NewDecoder(op[2:])
	action := Action(d.Byte())
	s, err := tagged.Unmarshal[Step](d.Bytes(record.MaxOp))
	d.Require(err == nil && s.Since >= 0)
	s.Action = action
	s.Pieces = codec.List(d.Count(record.MaxOp), func() Piece {
		p := Piece{LSN: d.Uvarint(), Len: int(d.Uint32())}
		with := d.Uint32()
		d.Require(with < uint32(system))
		p.With = ids.Subgroup(with)
		dataLen -= p.Len
		return p
	})
	s.Rows = ReadRows(&d)
	d.Require(s.Action != Borrow || len(s.Pieces) == len(s.Rows))
	for _, r := range s.Rows {
		d.Require(len(r.Key) > 0)
	}
	return s, d.Done() && dataLen == 0
}

// IsDrop reports whether an encoded operation is a Step that deletes data.
func IsDrop(op []byte) bool { return isAction(op, Drop) || isAction(op, Discard) }

// IsImport reports whether an encoded operation is an Import.
func IsImport(op []byte) bool { return isAction(op, Import) }

// startsOwnership reports whether an encoded operation is a Step that makes the group the owner.
func startsOwnership(op []byte) bool { return isAction(op, Activate) || isAction(op, Unseal) }

func isAction(op []byte, a Action) bool {
	return isCode(op, codeStep) && len(op) > 2 && op[2] == byte(a)
}
