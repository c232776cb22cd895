package order

import (
	"encoding/binary"
	"iter"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
)

// Format is the version of the messages and of their meaning. Copies must agree on it.
const Format = 1

// A Kind selects what a Message does. The values are stored in streams.
type Kind byte

// The messages, with the fields of Message that they use.
const (
	Input   Kind = 1 + iota // (Events) what the sender's clients did
	Tick                    // time has passed; in a pause, the saver is alive
	Check                   // (Ref, Digest, Cost) every copy is to report
	Report                  // (Ref, Sum) the sender's result of a Check
	Request                 // the sender cannot reproduce the state, and needs a new epoch
	Mark                    // (Ref, Idle) begins a pause, with the sender as its saver
	Resume                  // (Ref, Seed, Size) ends a pause and begins an epoch
	Abort                   // (Ref) ends a pause and continues the old epoch
)

// A Message is the content of one entry.
type Message struct {
	Kind Kind
	From streams.MemberID
	Ref  uint64 // the version of the entry that the message answers

	Events []byte        // see AppendEvent
	Digest bool          // compare the state, and not only the output
	Cost   time.Duration // of the sender's last digest
	Sum    Sum
	Idle   bool     // ignore the Mark if a connection is open
	Seed   [32]byte // of the server's random numbers
	Size   int64    // of the snapshot, in bytes
}

// A Sum is what a copy reports for a Check.
type Sum struct {
	State  [32]byte // the server's digest, or zero
	Output uint32   // checksum of all output since the previous Check
}

// Append appends the encoding of m to b.
func (m *Message) Append(b []byte) []byte {
	b = binary.AppendUvarint(streams.AppendMemberID(append(b, byte(m.Kind)), m.From), m.Ref)
	switch m.Kind {
	case Input:
		b = append(b, m.Events...)
	case Check:
		b = binary.AppendVarint(codec.AppendBool(b, m.Digest), int64(m.Cost))
	case Report:
		b = binary.AppendUvarint(append(b, m.Sum.State[:]...), uint64(m.Sum.Output))
	case Mark:
		b = codec.AppendBool(b, m.Idle)
	case Resume:
		b = binary.AppendVarint(append(b, m.Seed[:]...), m.Size)
	}
	return b
}

// Decode parses a message, whose Events then alias b. It fails with errs.Corrupt.
func Decode(b []byte) (Message, error) {
	d := codec.NewDecoder(b)
	m := Message{Kind: Kind(d.Byte()), From: streams.ReadMemberID(&d), Ref: d.Uvarint()}
	switch m.Kind {
	case Input:
		m.Events = b[len(b)-d.Len():]
		for d.Len() > 0 {
			readEvent(&d)
		}
	case Check:
		m.Digest, m.Cost = d.Bool(), time.Duration(d.Varint())
	case Report:
		copy(m.Sum.State[:], d.Take(len(m.Sum.State)))
		m.Sum.Output = d.Uint32()
	case Mark:
		m.Idle = d.Bool()
	case Resume:
		copy(m.Seed[:], d.Take(len(m.Seed)))
		m.Size = d.Varint()
	}
	if !d.Done() || m.Kind < Input || m.Kind > Abort || m.Cost < 0 || m.Size < 0 {
		return Message{}, errs.New(errs.Corrupt, "malformed message in the stream of a service")
	}
	return m, nil
}

// An Action is what a client did. The values are stored in streams.
type Action byte

// The actions.
const (
	Open  Action = 1 + iota // it connected
	Data                    // it sent bytes
	Close                   // it will send no more
)

// connBits is the width of Event.Conn.
const connBits = 40

// An Event is an action of one client.
type Event struct {
	Action Action
	Conn   uint64 // counts the connections of a copy from 1; below 1<<40
	Data   []byte
}

// AppendEvent appends e to the Events of an Input.
func AppendEvent(b []byte, e Event) []byte {
	b = binary.AppendUvarint(b, e.Conn<<2|uint64(e.Action))
	if e.Action == Data {
		b = codec.AppendBytes(b, e.Data)
	}
	return b
}

func readEvent(d *codec.Decoder) Event {
	head := d.Uvarint()
	e := Event{Action: Action(head & 3), Conn: head >> 2}
	d.Require(e.Action != 0 && e.Conn < 1<<connBits)
	if e.Action == Data {
		e.Data = d.Bytes(streams.MaxData)
	}
	return e
}

// Events yields the events of an Input that Decode has accepted.
func Events(b []byte) iter.Seq[Event] {
	return func(yield func(Event) bool) {
		for d := codec.NewDecoder(b); d.Len() > 0 && yield(readEvent(&d)); {
		}
	}
}

// A Header is the state of a Core at the beginning of a pause. It precedes the server's state in a
// snapshot.
type Header struct {
	Epoch uint64             // counts the epochs so far
	Saver streams.MemberID   // zero before the first epoch
	Ready []streams.MemberID // in the order in which they joined
}

// Encode returns the encoding of h.
func (h *Header) Encode() []byte {
	b := streams.AppendMemberID(codec.AppendUvarints(nil, h.Epoch, uint64(len(h.Ready))), h.Saver)
	for _, m := range h.Ready {
		b = streams.AppendMemberID(b, m)
	}
	return b
}

// DecodeHeader parses a header. It fails with errs.Corrupt.
func DecodeHeader(b []byte) (Header, error) {
	d := codec.NewDecoder(b)
	epoch, n := d.Uvarint(), d.Count(streams.MaxMembers)
	h := Header{Epoch: epoch, Saver: streams.ReadMemberID(&d)}
	h.Ready = codec.List(n, func() streams.MemberID { return streams.ReadMemberID(&d) })
	if !d.Done() {
		return Header{}, errs.New(errs.Corrupt, "malformed snapshot of a service")
	}
	return h, nil
}
