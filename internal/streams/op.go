package streams

import (
	"encoding/binary"
	"fmt"
	"iter"
	"reflect"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tagged"
)

// opPrefix is the first byte of every operation.
const opPrefix = 0xfe

// A Code selects what an Op does. The values are stored in logs.
type Code byte

// The operations, with the fields of Op that they use. All but Create and Delete fail with
// errs.NotFound if the stream does not exist. All but Delete fail with errs.Lost if it may have
// been lost (ST7). All may be repeated.
const (
	// Create (Spec, Volatile, Replace, Old, Since) creates the stream. If it has other values,
	// Create fails with errs.Exists, unless Replace is set and only Spec differs. Replace fails
	// with errs.Busy while the stream has members, and so does Create while a Delete is unfinished.
	// If Since is set, the stream cannot have existed before that time, so earlier losses do not
	// count. If Old is set as well as Replace, Create fails with errs.Stale unless the stream has
	// Old or Spec.
	Create Code = 1 + iota
	// Append (Sender, Counter, Count, Volatile; data) appends a batch. It fails with errs.Stale unless
	// Counter follows the sender's last one or repeats one of the last Window (ST2), and with
	// errs.WouldBlock if the stream is volatile and has no ready member. If CreatedBy is set, a stream
	// that was created after that time does not count as existing.
	Append
	// Join (Member, Info) makes a session the last member, which is not ready. If no other member of a
	// volatile stream is ready, it begins a new epoch instead, as a ready member. Join fails with
	// errs.TooLarge if the stream has MaxMembers.
	Join
	// Update (Member, Ready, Info, Epoch) changes a member. It fails with errs.Stale if the session is
	// no member or the epoch has changed.
	Update
	// Leave (Member, Ready) removes a member, if it is one. If Ready is set, it fails with errs.Busy
	// rather than remove the last ready member.
	Leave
	// Section (Member, At, Index, Last; data) stores a part of the snapshot at a position. Index 0
	// replaces any unfinished upload, and the section with Last set lists the snapshot (ST3). Section fails
	// with errs.Stale if it does not continue the upload, or At is no entry after the last snapshot.
	Section
	// Trim (At.Time, Keep) discards what precedes the last snapshot at or before a time. If Keep is not
	// 0, it also discards what precedes a later snapshot while more than Keep bytes would remain.
	// It also forgets expired senders, so volatile streams need it too.
	Trim
	// Delete (Old) deletes the stream. It fails with errs.Busy while the stream has members, and
	// with errs.Stale if Old is set and is not the stream's specification.
	Delete
	// Confirm (Sender, Counter) changes nothing. It fails with errs.Stale unless the stream has had that
	// batch, even if it is trimmed, and remembers the sender.
	Confirm
	// Now changes nothing. Its Result.Time is its own timestamp, which precedes that of every later
	// operation on the stream.
	Now
)

var codeNames = [...]string{
	Create: "create", Append: "append", Join: "join", Update: "update", Leave: "leave", Section: "section",
	Trim: "trim", Delete: "delete", Confirm: "confirm", Now: "now",
}

// String returns the name of the operation, in lower case.
func (c Code) String() string {
	if c < Create || c > Now {
		return fmt.Sprintf("operation %d", byte(c))
	}
	return codeNames[c]
}

// An Op is an operation on a stream. Submit it to the stream's subgroup.
type Op struct {
	// These fields begin every encoding.
	Code     Code `cbor:"-"`
	Stream   ID   `cbor:"-"`
	Volatile bool `cbor:"-"`

	// Append and Confirm are frequent, so their fields are encoded by hand.
	Sender    uint64        `cbor:"-"` // random, and not 0
	Counter   uint64        `cbor:"-"` // counts a sender's batches from 1
	Count     int           `cbor:"-"` // messages in the batch, at least 1
	CreatedBy hlc.Timestamp `cbor:"-"`

	Spec    []byte        `cbor:"1,keyasint,omitempty"`
	Replace bool          `cbor:"2,keyasint,omitempty"`
	Old     []byte        `cbor:"3,keyasint,omitempty"`
	Since   hlc.Timestamp `cbor:"4,keyasint,omitempty"`

	Member MemberID `cbor:"5,keyasint,omitzero"`
	Ready  bool     `cbor:"6,keyasint,omitempty"`
	Info   []byte   `cbor:"7,keyasint,omitempty"`
	Epoch  uint64   `cbor:"8,keyasint,omitempty"`

	At    Position `cbor:"9,keyasint,omitzero"`
	Index uint32   `cbor:"10,keyasint,omitempty"`
	Last  bool     `cbor:"11,keyasint,omitempty"`
	Keep  uint64   `cbor:"12,keyasint,omitempty"`
}

// IsOp reports whether an encoded operation belongs to this package.
func IsOp(op []byte) bool { return len(op) > 0 && op[0] == opPrefix }

// IsVolatile reports whether op is an Append whose data must not be logged.
func IsVolatile(op []byte) bool {
	return len(op) > 2 && op[0] == opPrefix && Code(op[1]) == Append && op[2] == 1
}

// Grows reports whether op adds state that a full disk should refuse.
func Grows(op []byte) bool {
	return len(op) > 1 && op[0] == opPrefix && (Code(op[1]) == Create || Code(op[1]) == Append || Code(op[1]) == Section)
}

// Shrinks reports whether op is a Trim or a Delete.
func Shrinks(op []byte) bool {
	return len(op) > 1 && op[0] == opPrefix && (Code(op[1]) == Trim || Code(op[1]) == Delete)
}

// Encode returns the operation to submit.
func (o *Op) Encode() []byte {
	b := append(make([]byte, 0, 48+len(o.Stream.Name)+len(o.Spec)+len(o.Info)), opPrefix, byte(o.Code))
	b = AppendID(codec.AppendBool(b, o.Volatile), o.Stream)
	switch o.Code {
	case Append:
		return codec.AppendUvarints(b, o.Sender, o.Counter, uint64(o.Count), uint64(o.CreatedBy))
	case Confirm:
		return codec.AppendUvarints(b, o.Sender, o.Counter)
	case Now:
		return b
	}
	return tagged.Append(b, o.taggedFields(o.Code))
}

// taggedFields returns an Op with only the fields that a rare operation uses. No other field may have
// an effect, whatever a program sends.
func (o *Op) taggedFields(code Code) Op {
	switch code {
	case Create:
		if !o.Replace {
			return Op{Spec: o.Spec, Since: o.Since}
		}
		return Op{Spec: o.Spec, Since: o.Since, Replace: true, Old: o.Old}
	case Join, Update, Leave:
		return Op{Member: o.Member, Ready: o.Ready, Info: o.Info, Epoch: o.Epoch}
	case Section:
		return Op{Member: o.Member, At: o.At, Index: o.Index, Last: o.Last}
	case Trim:
		return Op{At: o.At, Keep: o.Keep}
	}
	return Op{Old: o.Old}
}

// DecodeOp parses an operation. It fails with errs.Invalid. The error wraps tagged.ErrUnknown if the
// code or a field may be from a later version of dfs.
func DecodeOp(op []byte) (o Op, err error) {
	d := codec.NewDecoder(op)
	d.Require(d.Byte() == opPrefix)
	code := Code(d.Byte())
	volatile := d.Bool()
	stream := ReadID(&d)
	switch code {
	case Append:
		o = Op{Sender: d.Uvarint(), Counter: d.Uvarint(), Count: int(d.Uint32()), CreatedBy: hlc.Timestamp(d.Uvarint())}
		d.Require(o.Sender != 0 && o.Counter != 0 && o.Count > 0)
	case Confirm:
		o = Op{Sender: d.Uvarint(), Counter: d.Uvarint()}
	case Now:
	default:
		o, err = readTaggedFields(&d, code)
	}
	if err != nil {
		return Op{}, errs.Wrap(errs.Invalid, err, "malformed operation on a stream")
	}
	if !d.Done() {
		return Op{}, errs.New(errs.Invalid, "malformed operation on a stream")
	}
	o.Code = code
	o.Volatile = volatile
	o.Stream = stream
	return o, nil
}

// Validate fails with errs.Invalid unless op is an operation of format f.
func Validate(f dataformat.Format, op []byte) error {
	o, err := DecodeOp(op)
	if err != nil {
		return err
	}
	return f.Allows(o)
}

// readTaggedFields reads the rest of a rare operation, and fails d if a field is out of range.
func readTaggedFields(d *codec.Decoder, code Code) (Op, error) {
	if code > Now {
		return Op{}, tagged.ErrUnknown
	}
	o, err := tagged.Unmarshal[Op](d.Take(d.Len()))
	d.Require(code >= Create && reflect.DeepEqual(o, o.taggedFields(code)))
	d.Require(len(o.Spec) <= MaxSpec && len(o.Old) <= MaxSpec && len(o.Info) <= MaxInfo)
	d.Require(o.Since >= 0 && o.At.Time >= 0)
	switch code {
	case Join, Update, Leave, Section:
		d.Require(o.Member != MemberID{})
	}
	return o, err
}

// Describe formats an operation with dataLen bytes of data on one line.
func Describe(op []byte, dataLen int) string {
	o, err := DecodeOp(op)
	if err != nil {
		return err.Error()
	}
	text := fmt.Sprintf("stream %v: %s", o.Stream, codeNames[o.Code])
	switch o.Code {
	case Append:
		text += fmt.Sprintf(" %d messages, %d bytes", o.Count, dataLen)
	case Join, Update, Leave:
		text += fmt.Sprintf(" member %v", o.Member)
	case Section:
		text += fmt.Sprintf(" %d of version %d, %d bytes", o.Index, o.At.Version, dataLen)
	}
	return text
}

// AppendMessage appends one message to the data of a batch.
func AppendMessage(data, message []byte) []byte { return codec.AppendBytes(data, message) }

// Messages yields the messages of a batch with their versions. They alias e.Data. The state machine
// cannot check the data, so messages that are missing from it are yielded as nil.
func (e *Entry) Messages() iter.Seq2[uint64, []byte] {
	return func(yield func(uint64, []byte) bool) {
		d := codec.NewDecoder(e.Data)
		for v := e.Prev.Version + 1; v <= e.Version && !e.IsView(); v++ {
			if !yield(v, d.Bytes(MaxData)) {
				return
			}
		}
	}
}

// AppendID appends the encoding of id to b.
func AppendID(b []byte, id ID) []byte {
	return binary.AppendUvarint(codec.AppendBytes(b, id.Name), uint64(id.Shard))
}

// ReadID reads what AppendID wrote, and requires a valid name.
func ReadID(d *codec.Decoder) ID {
	name := d.String(MaxName)
	shard := d.Uvarint()
	d.Require(shard <= 0xffff && CheckName(name) == nil)
	return ID{Name: name, Shard: uint16(shard)}
}

// AppendPosition appends the encoding of p to b.
func AppendPosition(b []byte, p Position) []byte {
	return codec.AppendUvarints(b, p.Version, uint64(p.Time))
}

// ReadPosition reads what AppendPosition wrote.
func ReadPosition(d *codec.Decoder) Position {
	p := Position{Version: d.Uvarint(), Time: hlc.Timestamp(d.Uvarint())}
	d.Require(p.Time >= 0)
	return p
}

// AppendMemberID appends the encoding of m to b.
func AppendMemberID(b []byte, m MemberID) []byte {
	return codec.AppendUvarints(b, uint64(m.Node), uint64(m.Incarnation), uint64(m.Session))
}

// ReadMemberID reads what AppendMemberID wrote.
func ReadMemberID(d *codec.Decoder) MemberID {
	return MemberID{Node: ids.NodeID(d.Uint32()), Incarnation: d.Uint32(), Session: d.Uint32()}
}
