package retain

import (
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
)

// An Op is an operation of this package. It is also a namespace.Op, and is submitted like one.
type Op interface {
	Encode() []byte
	Footprint() footprint.Set
	apply(tx Tx) (errs.Kind, []byte)
}

// Apply executes a decoded operation on behalf of namespace.Apply, and returns the encoded result.
func Apply(tx Tx, op Op) (errs.Kind, []byte) { return op.apply(tx) }

// A Tx is the transaction of one operation. Its writes take effect only if the operation succeeds.
type Tx interface {
	// Format returns the format whose rules apply.
	Format() dataformat.Format
	// Before returns the state before the operation, which does not show the operation's own writes.
	Before() index.Reader
	Put(key, value []byte)
	Delete(key []byte)
	// Now returns the timestamp of the operation.
	Now() hlc.Timestamp
	// Tree returns the inodes before the operation.
	Tree() Tree
	// AwaitQueues makes the operation fail with errs.Leased if a mount may have queued changes at or
	// below a directory. The submitter then recalls the leases and repeats the operation.
	AwaitQueues(dir ids.Ino)
	// SkipForgottenInodes advances the next inode number; see Missed.
	SkipForgottenInodes()
}

// A Tree is all that this package knows about inodes. namespace.TreeOf returns one.
type Tree interface {
	// Inode describes an inode. The result is zero if the inode does not exist.
	Inode(ids.Ino) Inode
	// LastInode returns the highest inode number that has been given out or skipped.
	LastInode() ids.Ino
	// Deleted reports whether neither an inode nor its contents exist, or ever will.
	Deleted(ids.Ino) bool
	// Producer returns the producer to which the history of an existing inode is charged.
	Producer(ids.Ino) Producer
	// PathFits reports whether the path of a linked directory has at most limit bytes.
	PathFits(dir ids.Ino, limit int) bool
}

// An Inode has those attributes of an inode on which retention depends.
type Inode struct {
	Exists bool
	Linked bool // the inode is not an orphan
	IsDir  bool
	UID    uint32
	Born   hlc.Timestamp
}

// Decode parses an operation of this package. The result is valid only if the error is nil.
// Callers that may meet other operations use namespace.Decode.
func Decode(encoded []byte) (Op, error) {
	switch opcode.Of(encoded) {
	case opcode.SetPolicy:
		return opcode.Decode(encoded, SetPolicy.inRange)
	case opcode.Thin:
		return opcode.Decode[Thin](encoded, nil)
	case opcode.Snapshot:
		return opcode.Decode(encoded, Snapshot.inRange)
	case opcode.RemoveSnapshot:
		return opcode.Decode(encoded, RemoveSnapshot.inRange)
	case opcode.RenameSnapshot:
		return opcode.Decode(encoded, RenameSnapshot.inRange)
	case opcode.SetBudget:
		return opcode.Decode[SetBudget](encoded, nil)
	case opcode.Trim:
		return opcode.Decode(encoded, Trim.inRange)
	case opcode.Refuse:
		return opcode.Decode[Refuse](encoded, nil)
	case opcode.SetKeep:
		return opcode.Decode(encoded, SetKeep.inRange)
	case opcode.Expire:
		return opcode.Decode(encoded, Expire.inRange)
	case opcode.Purge:
		return opcode.Decode(encoded, Purge.inRange)
	case opcode.ReportErasure:
		return opcode.Decode(encoded, ReportErasure.inRange)
	case opcode.Missed:
		return opcode.Decode[Missed](encoded, nil)
	case opcode.SetPins:
		return decodeSetPins(encoded)
	case opcode.SetScope:
		return opcode.Decode(encoded, SetScope.inRange)
	case opcode.DropScope:
		return opcode.Decode(encoded, DropScope.inRange)
	}
	return nil, opcode.ErrUnknown
}
