package streams

import (
	"encoding/binary"
	"math"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

func appendMember(b []byte, m Member) []byte {
	return codec.AppendBytes(codec.AppendBool(AppendMemberID(b, m.ID), m.Ready), m.Info)
}

func readMember(d *codec.Decoder) Member {
	return Member{ID: ReadMemberID(d), Ready: d.Bool(), Info: d.Bytes(MaxInfo)}
}

func appendMembers(b []byte, members Members) []byte {
	b = binary.AppendUvarint(b, uint64(len(members)))
	for _, m := range members {
		b = appendMember(b, m)
	}
	return b
}

func readMembers(d *codec.Decoder) Members {
	return codec.List(d.Count(MaxMembers), func() Member { return readMember(d) })
}

func appendSnapshot(b []byte, s Snapshot) []byte {
	return codec.AppendUvarints(AppendPosition(b, s.Position), uint64(s.Chunks), uint64(s.Size), s.Appended)
}

func readSnapshot(d *codec.Decoder) Snapshot {
	return Snapshot{Position: ReadPosition(d), Chunks: int(d.Uint32()), Size: int64(d.Uvarint()), Appended: d.Uvarint()}
}

// AppendEntry appends the encoding of e to b. It ends with e.Data.
func AppendEntry(b []byte, e *Entry) []byte {
	b = codec.AppendUvarints(AppendPosition(AppendPosition(b, e.Position), e.Prev), e.Sender, e.Epoch)
	return codec.AppendBytes(appendMembers(b, e.Members), e.Data)
}

// ReadEntry reads what AppendEntry wrote. The entry aliases the decoder's input.
func ReadEntry(d *codec.Decoder) Entry {
	e := Entry{
		Position: ReadPosition(d), Prev: ReadPosition(d), Sender: d.Uvarint(), Epoch: d.Uvarint(),
		Members: readMembers(d), Data: d.Bytes(MaxData),
	}
	d.Require(e.Version > e.Prev.Version && e.Version-e.Prev.Version <= MaxData)
	return e
}

// AppendState appends the encoding of s to b.
func AppendState(b []byte, s *State) []byte {
	b = AppendPosition(AppendPosition(codec.AppendBool(codec.AppendBytes(b, s.Spec), s.Volatile), s.Head), s.Start)
	b = appendMembers(codec.AppendUvarints(b, uint64(s.Created), s.Appended, s.Epoch), s.Members)
	b = binary.AppendUvarint(b, uint64(len(s.Snapshots)))
	for _, snapshot := range s.Snapshots {
		b = appendSnapshot(b, snapshot)
	}
	return b
}

// ReadState reads what AppendState wrote. The state aliases the decoder's input.
func ReadState(d *codec.Decoder) State {
	return State{
		Spec: d.Bytes(MaxSpec), Volatile: d.Bool(), Head: ReadPosition(d), Start: ReadPosition(d),
		Created: hlc.Timestamp(d.Uvarint()), Appended: d.Uvarint(), Epoch: d.Uvarint(), Members: readMembers(d),
		Snapshots: codec.List(d.Count(math.MaxInt), func() Snapshot { return readSnapshot(d) }),
	}
}

// Encode returns r as the state machine's reply.
func (r *Result) Encode() []byte {
	b := AppendPosition(AppendPosition(make([]byte, 0, 40), r.Position), r.Prev)
	return codec.AppendBool(binary.AppendUvarint(appendMembers(b, r.Members), r.Epoch), r.More)
}

// DecodeResult parses the reply to a successful operation. The result aliases reply. It fails with
// errs.Corrupt.
func DecodeResult(reply []byte) (Result, error) {
	d := codec.NewDecoder(reply)
	r := Result{
		Position: ReadPosition(&d), Prev: ReadPosition(&d), Members: readMembers(&d), Epoch: d.Uvarint(), More: d.Bool(),
	}
	if !d.Done() {
		return Result{}, errs.New(errs.Corrupt, "malformed reply from a stream")
	}
	return r, nil
}

// Delivered returns the entry that a successful operation appended, if any. It aliases data and r.
func Delivered(o *Op, r *Result, data []byte) (Entry, bool) {
	e := Entry{Position: r.Position, Prev: r.Prev}
	if o.Code == Append {
		e.Sender = o.Sender
		e.Data = data
	} else {
		e.Members = r.Members
		e.Epoch = r.Epoch
	}
	return e, r.Prev != Position{}
}
