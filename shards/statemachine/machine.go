package statemachine

import (
	"dfs/internal/index"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
)

// A Machine is a replicated application. Its methods may be called concurrently and must not modify
// or retain op. A simple machine embeds Defaults and implements only Apply and References.
type Machine interface {
	// Apply executes an operation and returns its outcome and a reply for the submitter (SM1). It
	// runs on the event loop of every node and must not block. It can store a reference to the
	// operation's data but cannot read the data, which only some nodes have.
	//
	// f is the format of the group at this point of its log. Apply must follow the rules of f, also
	// if the binary has newer rules. Validate has accepted op.
	Apply(
		f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data DataRef,
	) (errs.Kind, []byte)
	// References calls fn for all data that a current or historical row of sub refers to, and
	// returns fn's first error. The engine garbage-collects all other data (SM2). It may omit data that
	// root, a state of subgroup 0, has made unreadable for good.
	References(x *index.Index, root index.Reader, sub ids.Subgroup, fn func(DataRef) error) error

	Admission
	History
}

// A Movable is a Machine whose subgroups can move from one group to another with their history.
// Keys are never empty.
type Movable interface {
	Machine
	// Reference returns the data that a row refers to, if any. If its Len is 0, the row has a
	// position in the log but needs nothing from there.
	Reference(sub ids.Subgroup, key, value []byte) (DataRef, bool)
	// Relocate returns the value of a row for which Reference succeeds, changed to refer to ref.
	Relocate(sub ids.Subgroup, key, value []byte, ref DataRef) []byte
	// Unversioned reports whether a key is written with index.Writer.PutUnversioned.
	Unversioned(sub ids.Subgroup, key []byte) bool
}

// A Rewinder is a Machine whose subgroups refer to each other, and which must therefore know when one
// of them has lost its latest changes, or all, while the others have kept theirs.
type Rewinder interface {
	// Mark returns what Rewind needs to know of root, the state of subgroup 0 after the loss.
	Mark(root index.Reader) uint64
	// Rewind records that a subgroup may lack the changes after since. mark is 0 if subgroup 0 has gone
	// back to the same moment. For subgroup 0 itself, mark is the Mark after its last Rewind, which this
	// replica may have missed. Only for that subgroup is a loss reported just once.
	Rewind(f dataformat.Format, tx *index.Tx, sub ids.Subgroup, since, at hlc.Timestamp, mark uint64)
	// Revive tells a subgroup of another group that subgroup 0 has been rewound, and may refer again to
	// what has been deleted or collected there. It may be repeated with the same mark.
	Revive(f dataformat.Format, w index.Writer, at hlc.Timestamp, mark uint64)
}

// A Dispatcher is a Machine whose operations span subgroups. The engine calls Dispatch in place of
// Apply, with the transaction and the node that submitted the operation. A Dispatcher keeps track of the
// format itself. Any other machine always gets dataformat.Current.
type Dispatcher interface {
	// ValidateOp takes the place of Validate, for an operation with dataLen bytes of data.
	ValidateOp(sub ids.Subgroup, op []byte, dataLen int) error
	// Load reads the state that the engine starts with. Load fails if a newer binary has written a
	// state that this binary does not understand.
	Load(x *index.Index) error
	Dispatch(
		tx *index.Tx, sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte, data DataRef,
	) (errs.Kind, []byte)
}

// Private is the subgroup of the index in which a Dispatcher may keep state of its own.
const Private ids.Subgroup = 0xffff

// DataRef locates a byte range of an operation's data in the local log.
type DataRef struct {
	LSN uint64 // position of the record, or record.Nowhere
	Off int    // offset within the record's data
	Len int
	Sum checksum.Sum // made when the data was first written; a machine need not store it
}

// Summed returns the range of the record's data that Sum covers.
func (r DataRef) Summed() (from, to int) {
	return r.Off - int(r.Sum.Before), r.Off + r.Len + int(r.Sum.After)
}

// Admission tells the engine which operations it may send.
type Admission interface {
	// Validate fails unless op is an operation of format f. The engine refuses to send an invalid
	// operation, and halts if its log has one. So Validate must not depend on any state, and a later
	// format or release must accept all that an earlier one accepts.
	Validate(f dataformat.Format, sub ids.Subgroup, op []byte) error
	// Grows reports whether op adds state, and so must be refused while a disk is full.
	Grows(sub ids.Subgroup, op []byte) bool
	// Optional reports whether op may be refused to save a disk's last reserve for deletions.
	Optional(sub ids.Subgroup, op []byte) bool
	// Cost estimates the bytes of history that op adds, excluding its data. If it is 0, the data
	// does not count either.
	Cost(op []byte) int64
	// Fence returns a substitute if origin must not send op in a view with the given members, and
	// otherwise nil. It is called on submission, and again if op is resent in a later view. Only
	// operations without data may be replaced.
	Fence(sub ids.Subgroup, op []byte, origin ids.NodeID, members []ids.NodeID) []byte
}

// History tells the engine which historical states are readable. root is a state of subgroup 0.
type History interface {
	// ReadAt returns a reader for the state of sub at t.
	ReadAt(x *index.Index, sub ids.Subgroup, t hlc.Timestamp) index.Reader
	// Retained returns the timestamps that must stay readable.
	Retained(root index.Reader) retention.Retained
	// Trims counts how often part of the history at retained timestamps was discarded to save
	// space, and returns the time up to which that was last done, or 0.
	Trims(root index.Reader) (count uint64, cutoff hlc.Timestamp)
	// Visible returns the row filter for one garbage collection run. It must accept the rows that
	// can be read at a retained timestamp, and may accept more.
	Visible(x *index.Index, root index.Reader) RowFilter
}

// A RowFilter reports whether a superseded version is still needed; see index.Index.Sweep. It is used
// by one goroutine at a time.
type RowFilter func(sub ids.Subgroup, v index.Version) bool

// Defaults implements Admission and History for a machine that retains its entire history.
type Defaults struct{}

// Validate accepts every operation.
func (Defaults) Validate(dataformat.Format, ids.Subgroup, []byte) error { return nil }

// Grows returns true: no operation frees space.
func (Defaults) Grows(ids.Subgroup, []byte) bool { return true }

// Optional returns true.
func (Defaults) Optional(ids.Subgroup, []byte) bool { return true }

// Cost returns the length of op.
func (Defaults) Cost(op []byte) int64 { return int64(len(op)) }

// Fence returns nil: every operation is valid in every view.
func (Defaults) Fence(ids.Subgroup, []byte, ids.NodeID, []ids.NodeID) []byte { return nil }

// ReadAt reads the index unfiltered.
func (Defaults) ReadAt(x *index.Index, sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	return x.At(sub, t)
}

// Retained returns all timestamps.
func (Defaults) Retained(index.Reader) retention.Retained { return retention.Retained{} }

// Trims returns zeros.
func (Defaults) Trims(index.Reader) (uint64, hlc.Timestamp) { return 0, 0 }

// Visible accepts every row.
func (Defaults) Visible(*index.Index, index.Reader) RowFilter {
	return func(ids.Subgroup, index.Version) bool { return true }
}

// A Clearer is a Machine whose subgroups can leave for another group.
type Clearer interface {
	// Clearings counts the operations that have deleted rows of a shard together with their history.
	Clearings() uint64
}

// A Messenger is a Machine with operations that carry messages for readers on the nodes, which take
// them from shards.Node.OnDeliver.
type Messenger interface {
	// IsMessage reports whether op is such an operation. Routers must not cache the rows that it
	// writes.
	IsMessage(sub ids.Subgroup, op []byte) bool
	// IsVolatile reports whether the data of op is only delivered. The log gets a reclaimed record
	// in its place, so no row may refer to the data.
	IsVolatile(sub ids.Subgroup, op []byte) bool
}

// A CacheAdvisor is a Machine that tells gateways how to keep the caches of other routers up to date.
type CacheAdvisor interface {
	// Echoes reports whether the origin of an operation gets the new value of a key that it has written, because
	// it is likely to read that next. No Guard checks this, so the origin must be entitled to the row. The key must
	// be versioned, and the result must be the same for all keys of an index.Family. Other routers that have read
	// the key may get the new value too, if their Guard agrees.
	Echoes(sub ids.Subgroup, key []byte) bool
	// IsUrgent reports whether the routers that have read a key which op changes must hear of it at once.
	IsUrgent(sub ids.Subgroup, op []byte) bool
	// Report returns the operation that other routers hear of in place of op, which has just succeeded. r is the
	// state after op. Report may add what those routers would otherwise have to read. It must not modify op.
	Report(r index.Reader, sub ids.Subgroup, op []byte) []byte
}

// An Accountant is a Machine that limits the space of some versioned rows and their history itself, for
// example by quotas. A group charges a client for all else that its operations store.
type Accountant interface {
	// Accounts reports whether a key is that of such a row. The data to which the row refers counts with it.
	Accounts(sub ids.Subgroup, key []byte) bool
}

// A Wasteful is a Machine that knows how much of the log no history budget limits. The engine drops the
// oldest records early to keep those bytes from filling a disk.
type Wasteful interface {
	// Overhead returns the bytes of such records and of their unused data since the engine started.
	Overhead() int64
}
