package streams

import (
	"fmt"
	"hash/fnv"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Limits of a stream. Sizes are in bytes.
const (
	MaxName    = 64
	MaxSpec    = 16 << 10
	MaxInfo    = 4 << 10
	MaxMembers = 128
	MaxShard   = 1024    // the highest ID.Shard that programs use
	MaxData    = 2 << 20 // of a batch or a section

	// Window is the most batches of one sender whose outcome it may not know yet.
	Window = 8
	// SenderLifetime is how long a stream remembers a sender after its last batch.
	SenderLifetime = 24 * time.Hour
)

// An ID names a stream. The streams with one name belong to one object or service.
type ID struct {
	Name  string
	Shard uint16
}

// String formats id as NAME/SHARD.
func (id ID) String() string { return fmt.Sprintf("%s/%d", id.Name, id.Shard) }

// Subgroup returns the data shard that stores the stream, in a cluster with that many.
func (id ID) Subgroup(shards int) ids.Subgroup {
	h := fnv.New32a()
	h.Write([]byte(id.Name))
	return ids.ShardOf(ids.Ino(h.Sum32())+ids.Ino(id.Shard), shards)
}

// CheckName fails with errs.Invalid unless name has 1 to MaxName letters, digits, '.', '_' and '-',
// and begins with a letter or a digit.
func CheckName(name string) error {
	valid := name != "" && len(name) <= MaxName
	for i, c := range []byte(name) {
		alphanumeric := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
		valid = valid && (alphanumeric || i > 0 && (c == '.' || c == '_' || c == '-'))
	}
	if !valid {
		return errs.New(errs.Invalid,
			"invalid name %q: use 1 to %d letters, digits, '.', '_' and '-', and begin with a letter or digit",
			name, MaxName)
	}
	return nil
}

// A Position is the end of an entry, or the creation of the stream. Versions are reused after a
// crash has lost the tail of a stream, but times are not.
type Position struct {
	Version uint64        `cbor:"1,keyasint,omitempty"` // the number of messages and views so far
	Time    hlc.Timestamp `cbor:"2,keyasint,omitempty"`
}

// A MemberID identifies a session on a node.
type MemberID struct {
	Node        ids.NodeID `cbor:"1,keyasint,omitempty"`
	Incarnation uint32     `cbor:"2,keyasint,omitempty"` // of the node
	Session     uint32     `cbor:"3,keyasint,omitempty"` // counts from 1 within the incarnation
}

// String formats m as NODE.INCARNATION.SESSION.
func (m MemberID) String() string { return fmt.Sprintf("%d.%d.%d", m.Node, m.Incarnation, m.Session) }

// A Member is a session that has joined a stream.
type Member struct {
	ID    MemberID
	Ready bool   // it has the state
	Info  []byte // chosen by the member
}

// Members lists members in the order in which they joined.
type Members []Member

// Index returns the index of a member, or -1.
func (ms Members) Index(id MemberID) int {
	return slices.IndexFunc(ms, func(m Member) bool { return m.ID == id })
}

// Ready returns the members that are ready.
func (ms Members) Ready() (ready []MemberID) {
	for _, m := range ms {
		if m.Ready {
			ready = append(ready, m.ID)
		}
	}
	return ready
}

// An Entry is a batch of messages, or a view. It must not be modified.
type Entry struct {
	Position
	Prev Position // of the previous entry

	Sender uint64 // of a batch; 0 for a view
	Data   []byte // of a batch: its messages, see AppendMessage

	Members Members // of a view
	Epoch   uint64  // of a view
}

// IsView reports whether e is a view.
func (e *Entry) IsView() bool { return e.Sender == 0 }

// Size approximates the bytes that e takes in memory or on disk.
func (e *Entry) Size() int {
	size := entryOverhead + len(e.Data)
	for _, m := range e.Members {
		size += len(m.Info)
	}
	return size
}

// entryOverhead approximates the bytes of an entry without its data.
const entryOverhead = 256

// A Snapshot describes a stored copy of the members' state.
type Snapshot struct {
	Position        // of the last entry that it includes
	Chunks   int    // the number of sections, which are numbered from 0; the field's name is encoded
	Size     int64  // bytes in all sections
	Appended uint64 // State.Appended when it was stored
}

// State describes a stream.
type State struct {
	Spec     []byte // chosen by its creator
	Volatile bool
	Created  hlc.Timestamp // the first position has version 0 and this time
	Head     Position      // of the last entry
	Start    Position      // the entries up to here are trimmed (ST4)
	Appended uint64        // the sum of Entry.Size since the creation
	Epoch    uint64        // counts how often a volatile stream has started empty

	Members   Members
	Snapshots []Snapshot // oldest first
}

// A Result is the reply to a successful operation.
type Result struct {
	// Position is that of the entry which the operation appended, or else the head. Prev is the
	// position before that entry, and is zero unless this operation appended it.
	Position
	Prev Position

	Members Members // Join, Update, Leave: the members afterwards
	Epoch   uint64
	More    bool // Trim, Delete: the caller should repeat the operation
}
