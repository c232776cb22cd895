package locks

import (
	"slices"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
)

// A LockNote is a message between two mounts about the locks on a file.
//
// The kernel may tell a mount that a lock has ended only after close(2) has returned. Suppose that
// a program closes a locked file on mount A, and then starts a job on mount B that tries the lock.
// The record may still show A's lock, and the attempt would fail wrongly. So B first asks A to
// release the locks of closed files.
//
// A note changes no state. A recipient without a replica hears of the note through Tx.Notify, and
// may miss it.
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
	NoteBusy                     // the sender is still releasing such locks
	NoteSettled                  // the sender has released the locks of descriptors closed before the question
)

// IsLockNote reports whether an encoded operation is a LockNote.
func IsLockNote(op []byte) bool { return opcode.Of(op) == opcode.LockNote }

// Encode implements Op.
func (o LockNote) Encode() []byte {
	return codec.AppendUvarints([]byte{byte(opcode.LockNote), byte(o.Kind)},
		uint64(o.Ino), uint64(o.From), uint64(o.To), o.Ticket)
}

// Footprint implements Op.
func (LockNote) Footprint() footprint.Set { return footprint.Set{} }

func (d *decoder) lockNote() LockNote {
	o := LockNote{Kind: NoteKind(d.Byte()), Ino: d.ino(), From: d.node(), To: d.node(), Ticket: d.Uvarint()}
	d.Require(o.Kind <= NoteSettled)
	return o
}

func (o LockNote) apply(tx Tx) (errs.Kind, []byte) {
	ofRecipient := func(l Lock) bool { return l.Owner.Node == o.To }
	if o.Kind == NoteQuestion && !slices.ContainsFunc(Held(tx.Before(), o.Ino), ofRecipient) {
		return errs.NotFound, nil
	}
	tx.Notify(o.To)
	return errs.OK, nil
}
