package order

import (
	"encoding/binary"
	"iter"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tagged"
	"dfs/internal/streams"
)

// Format is the version of the messages, of their meaning and of snapshots. Copies must agree on it.
// A checkpoint contains the preloaded library, so a change of what that exchanges with its copy
// raises Format too. So does a new field of Message, because a copy skips a message that it cannot
// decode.
const Format = 3

// A Kind selects what a Message does. The values are stored in streams.
type Kind byte

// The messages, with the fields of Message that they use.
const (
	Input   Kind = 1 + iota // (Events) what the sender's clients did
	Tick                    // (Calls) time has passed; in a pause, the saver is alive
	Check                   // (Ref, Digest, Checkpoint, Cost) every copy is to report
	Report                  // (Ref, Sum) the sender's result of a Check
	Request                 // (Restart) the sender cannot reproduce the state, and needs a checkpoint
	Stored                  // (At, Size) the stream has a checkpoint at a Check
	Mark                    // (Ref) begins a pause, with the sender as its saver
	Resume                  // (Ref, Restart, Seed, Size) ends a pause and begins an epoch
	Abort                   // (Ref) ends a pause and continues the old epoch
)

// A Message is the content of one entry. Its encoding begins with Kind, From and Ref. Input and Tick
// drive each step of the server, so their one field follows as it is. The other kinds are rare, and
// have tagged fields.
type Message struct {
	Kind Kind             `cbor:"-"`
	From streams.MemberID `cbor:"-"`
	Ref  uint64           `cbor:"-"` // the version of the entry that the message answers

	Events []byte `cbor:"-"` // see AppendEvent
	Calls  int    `cbor:"-"` // the time slice of the step, up to MaxCalls; 0 means the default

	Digest     bool             `cbor:"1,keyasint,omitempty"` // compare the state, and not only the output
	Checkpoint bool             `cbor:"2,keyasint,omitempty"` // the sender takes a checkpoint
	Cost       time.Duration    `cbor:"3,keyasint,omitempty"` // of the sender's last digest
	Sum        Sum              `cbor:"4,keyasint,omitzero"`
	Restart    bool             `cbor:"5,keyasint,omitempty"` // an operator asks for a new epoch
	At         streams.Position `cbor:"6,keyasint,omitzero"`
	Seed       [32]byte         `cbor:"7,keyasint,omitzero"`  // of the server's random numbers
	Size       int64            `cbor:"8,keyasint,omitempty"` // of the server's saved state, in bytes
}

// A Sum is what a copy reports for a Check.
type Sum struct {
	State  [32]byte `cbor:"1,keyasint,omitzero"`  // the server's digest, or zero
	Output uint32   `cbor:"2,keyasint,omitempty"` // checksum of all output since the previous Check
}

// Append appends the encoding of m to b.
func (m *Message) Append(b []byte) []byte {
	b = binary.AppendUvarint(streams.AppendMemberID(append(b, byte(m.Kind)), m.From), m.Ref)
	switch m.Kind {
	case Input:
		return append(b, m.Events...)
	case Tick:
		return binary.AppendUvarint(b, uint64(m.Calls))
	}
	return append(b, tagged.Marshal(*m)...) // with copies, neither m nor b escapes to the heap for an Input
}

// Decode parses a message, whose Events then alias b. It fails with errs.Corrupt.
func Decode(b []byte) (m Message, err error) {
	d := codec.NewDecoder(b)
	kind := Kind(d.Byte())
	from := streams.ReadMemberID(&d)
	ref := d.Uvarint()
	switch kind {
	case Input:
		m.Events = b[len(b)-d.Len():]
		for d.Len() > 0 {
			readEvent(&d)
		}
	case Tick:
		m.Calls = int(min(d.Uvarint(), MaxCalls))
	default:
		m, err = tagged.Unmarshal[Message](d.Take(d.Len()))
		d.Require(err == nil)
	}
	m.Kind = kind
	m.From = from
	m.Ref = ref
	if !d.Done() || m.Kind < Input || m.Kind > Abort || m.Cost < 0 || m.Size < 0 || m.At.Time < 0 {
		return Message{}, errs.New(errs.Corrupt, "malformed message in the stream of a service")
	}
	return m, nil
}

// DecodeEntry returns the message of an entry, unless that is a view or malformed.
func DecodeEntry(e *streams.Entry) (Message, bool) {
	for _, b := range e.Messages() {
		if m, err := Decode(b); err == nil && e.Version == e.Prev.Version+1 {
			return m, true
		}
		break
	}
	return Message{}, false
}

// An Action is what a client did. The values are stored in streams.
type Action byte

// The actions.
const (
	Open   Action = 1 + iota // it connected, and its copy has room for so many Bytes of replies
	Data                     // it sent bytes
	Credit                   // it has taken so many Bytes of replies
	Close                    // it will send no more
	Reset                    // it is gone. Every connection ends with this
)

// connBits is the width of Event.Conn.
const connBits = 40

// An Event is an action of one client.
type Event struct {
	Action Action
	Conn   uint64 // counts the connections of a copy from 1; below 1<<40
	Data   []byte
	Bytes  uint64 // below 1<<40
}

// AppendEvent appends e to the Events of an Input.
func AppendEvent(b []byte, e Event) []byte {
	b = binary.AppendUvarint(b, e.Conn<<3|uint64(e.Action))
	switch e.Action {
	case Data:
		b = codec.AppendBytes(b, e.Data)
	case Open, Credit:
		b = binary.AppendUvarint(b, e.Bytes)
	}
	return b
}

func readEvent(d *codec.Decoder) Event {
	head := d.Uvarint()
	e := Event{Action: Action(head & 7), Conn: head >> 3}
	switch e.Action {
	case Data:
		e.Data = d.Bytes(streams.MaxData)
	case Open, Credit:
		e.Bytes = d.Uvarint()
	}
	d.Require(e.Action >= Open && e.Action <= Reset && e.Conn < 1<<connBits && e.Bytes < 1<<40)
	return e
}

// Events yields the events of an Input that Decode has accepted.
func Events(b []byte) iter.Seq[Event] {
	return func(yield func(Event) bool) {
		for d := codec.NewDecoder(b); d.Len() > 0 && yield(readEvent(&d)); {
		}
	}
}
