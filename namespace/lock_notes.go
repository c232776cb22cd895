package namespace

import (
	"slices"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
)

// A LockNote is a message between two mounts about the locks on a file. A mount learns only after close(2) has
// returned that a lock has ended, so other mounts ask it before they rely on the lock record.
//
// A note changes no state. It writes the Holding of its recipient back unchanged, so the note is reported to a
// recipient without a replica if that has read its Holding. Such a report can be lost.
//
// Result: none. Errors: NotFound for a question to a node that holds no lock on the file.
type LockNote struct {
	Kind     NoteKind
	Ino      ids.Ino
	From, To ids.NodeID
	Ticket   uint64 // chosen for the question, and repeated in its answers
}

// A NoteKind is what a LockNote says.
type NoteKind byte

// The kinds of a LockNote.
const (
	NoteQuestion NoteKind = iota // asks the recipient to release the locks of descriptors that are closed
	NoteBusy                     // the sender has not finished that yet
	NoteSettled                  // the sender has released those that were closed before the question
)

// IsLockNote reports whether an encoded operation is a LockNote.
func IsLockNote(op []byte) bool { return len(op) > 0 && code(op[0]) == codeLockNote }

// Encode implements Op.
func (o LockNote) Encode() []byte {
	return codec.AppendUvarints([]byte{byte(codeLockNote), byte(o.Kind)},
		uint64(o.Ino), uint64(o.From), uint64(o.To), o.Ticket)
}

// Footprint implements Op.
func (LockNote) Footprint() footprint.Set { return footprint.Set{} }

func (d *decoder) lockNote() LockNote {
	o := LockNote{Kind: NoteKind(d.Byte()), Ino: d.ino(), From: d.node(), To: d.node(), Ticket: d.Uvarint()}
	d.Require(o.Kind <= NoteSettled)
	return o
}

func (o LockNote) apply(c *change) (errs.Kind, []byte) {
	ofRecipient := func(l Lock) bool { return l.Owner.Node == o.To }
	if o.Kind == NoteQuestion && !slices.ContainsFunc(Locks(c.r, o.Ino), ofRecipient) {
		return errs.NotFound, nil
	}
	key := HoldingKey(o.To)
	if value, ok := c.r.Get(key); ok {
		c.put(key, slices.Clone(value))
	} else {
		c.delete(key)
	}
	return errs.OK, nil
}
