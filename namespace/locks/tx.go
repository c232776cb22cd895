package locks

import (
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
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
	// Notify makes the gateway of a mount without a replica report the operation to that mount.
	Notify(ids.NodeID)
}
