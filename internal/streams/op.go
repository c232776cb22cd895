package streams

import (
	"encoding/binary"
	"fmt"
	"iter"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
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
	// Chunk (Member, At, Index, Last; data) stores a part of the snapshot at a position. Index 0
	// replaces any unfinished upload, and the chunk with Last set lists the snapshot (ST3). Chunk fails
	// with errs.Stale if it does not continue the upload, or At is no entry after the last snapshot.
	Chunk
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
	Create: "create", Append: "append", Join: "join", Update: "update", Leave: "leave", Chunk: "chunk",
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
	Code   Code
	Stream ID

	Spec     []byte
	Volatile bool
	Replace  bool
	Old      []byte
	Since    hlc.Timestamp

	Sender  uint64 // random, and not 0
	Counter uint64 // counts a sender's batches from 1
	Count   int    // messages in the batch, at least 1

	CreatedBy hlc.Timestamp

	Member MemberID
	Ready  bool
	Info   []byte
	Epoch  uint64

	At    Position
	Index uint32
	Last  bool
	Keep  uint64
}

// IsOp reports whether an encoded operation belongs to this package.
func IsOp(op []byte) bool { return len(op) > 0 && op[0] == opPrefix }

// IsVolatile reports whether op is an Append whose data must not be logged.
func IsVolatile(op []byte) bool {
	return len(op) > 2 && op[0] == opPrefix && Code(op[1]) == Append && op[2] == 1
}

// Grows reports whether op adds state that a full disk should refuse.
func Grows(op []byte) bool {
	return len(op) > 1 && op[0] == opPrefix && (Code(op[1]) == Create || Code(op[1]) == Append || Code(op[1]) == Chunk)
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
	case Create:
		b = codec.AppendBool(codec.AppendBytes(b, o.Spec), o.Replace)
		if o.Replace {
			b = codec.AppendBytes(b, o.Old)
		}
		if o.Since != 0 {
			b = binary.AppendUvarint(b, uint64(o.Since))
		}
	case Append:
		b = codec.AppendUvarints(b, o.Sender, o.Counter, uint64(o.Count), uint64(o.CreatedBy))
	case Join, Update, Leave:
		b = binary.AppendUvarint(appendMember(b, Member{ID: o.Member, Ready: o.Ready, Info: o.Info}), o.Epoch)
	case Chunk:
		b = AppendPosition(AppendMemberID(b, o.Member), o.At)
		b = codec.AppendBool(binary.AppendUvarint(b, uint64(o.Index)), o.Last)
	case Trim:
		b = binary.AppendUvarint(AppendPosition(b, o.At), o.Keep)
	case Confirm:
		b = codec.AppendUvarints(b, o.Sender, o.Counter)
	case Delete:
		b = codec.AppendBytes(b, o.Old)
	}
	return b
}

// DecodeOp parses an operation, whose slices then alias op. It fails with errs.Invalid.
func DecodeOp(op []byte) (o Op, err error) {
	d := codec.NewDecoder(op)
	d.Require(d.Byte() == opPrefix)
	o.Code, o.Volatile, o.Stream = Code(d.Byte()), d.Bool(), ReadID(&d)
	switch o.Code {
	case Create:
		if o.Spec, o.Replace = d.Bytes(MaxSpec), d.Bool(); o.Replace {
			o.Old = d.Bytes(MaxSpec)
		}
		if d.Len() > 0 {
			o.Since = hlc.Timestamp(d.Uvarint())
			d.Require(o.Since > 0)
		}
	case Append:
		o.Sender, o.Counter, o.Count = d.Uvarint(), d.Uvarint(), int(d.Uint32())
		o.CreatedBy = hlc.Timestamp(d.Uvarint())
		d.Require(o.Sender != 0 && o.Counter != 0 && o.Count > 0)
	case Join, Update, Leave:
		m := readMember(&d)
		o.Member, o.Ready, o.Info, o.Epoch = m.ID, m.Ready, m.Info, d.Uvarint()
		d.Require(o.Member != MemberID{})
	case Chunk:
		o.Member, o.At, o.Index, o.Last = ReadMemberID(&d), ReadPosition(&d), d.Uint32(), d.Bool()
		d.Require(o.Member != MemberID{})
	case Trim:
		o.At, o.Keep = ReadPosition(&d), d.Uvarint()
	case Confirm:
		o.Sender, o.Counter = d.Uvarint(), d.Uvarint()
	case Now:
	default:
		d.Require(o.Code == Delete)
		o.Old = d.Bytes(MaxSpec)
	}
	if !d.Done() {
		return Op{}, errs.New(errs.Invalid, "malformed operation on a stream")
	}
	return o, nil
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
	case Chunk:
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
	name, shard := d.String(MaxName), d.Uvarint()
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
