package locks

import (
	"fmt"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
)

// Decode parses an operation of this package. The result is valid only if the error is nil.
// Callers that may meet other operations use namespace.Decode.
func Decode(encoded []byte) (Op, error) {
	d := decoder{codec.NewDecoder(encoded)}
	var op Op
	switch opcode.Code(d.Byte()) {
	case opcode.SetLock:
		o := SetLock{Ino: d.ino()}
		o.Lock, o.Detect = d.lock()
		o.Wait = d.Bool()
		o.Ticket = d.Uvarint()
		op = o
	case opcode.Unlock:
		ino := d.ino()
		l, _ := d.lock()
		op = Unlock{Ino: ino, Owner: l.Owner, Flock: l.Flock, Start: l.Start, End: l.End}
	case opcode.TestLock:
		o := TestLock{Ino: d.ino()}
		o.Lock, _ = d.lock()
		op = o
	case opcode.LockNote:
		op = d.lockNote()
	case opcode.CancelLock:
		return opcode.Decode[CancelLock](encoded, nil)
	case opcode.ReleaseNode:
		return opcode.Decode[ReleaseNode](encoded, nil)
	default:
		return nil, opcode.ErrUnknown
	}
	if !d.Done() {
		return nil, opcode.ErrMalformed
	}
	return op, nil
}

type decoder struct{ codec.Decoder }

func (d *decoder) ino() ids.Ino { return ids.Ino(d.Uvarint()) }

func (d *decoder) node() ids.NodeID { return ids.NodeID(d.Uint32()) }

func panicf(format string, args ...any) { panic("locks: " + fmt.Sprintf(format, args...)) }
