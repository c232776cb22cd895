package ids

import (
	"fmt"
	"strconv"
	"strings"
)

// NodeID identifies a node within its cluster, across restarts. Zero means none.
type NodeID uint32

// clientBase is added to a client's number to form its ID. It is above every node ID.
const clientBase NodeID = 1 << 31

// ClientID returns the ID under which the client with the given number, counted from 1, submits
// operations and holds locks.
func ClientID(number uint32) NodeID { return clientBase | NodeID(number) }

// IsClient reports whether n identifies a client mount rather than a node.
func (n NodeID) IsClient() bool { return n >= clientBase }

// ClientNumber is the inverse of ClientID.
func (n NodeID) ClientNumber() uint32 { return uint32(n &^ clientBase) }

// Name formats a node or client for use in a sentence: "node 3" or "client 1".
func (n NodeID) Name() string {
	if n.IsClient() {
		return fmt.Sprint("client ", n.ClientNumber())
	}
	return fmt.Sprint("node ", uint32(n))
}

// Names formats nodes for use in a sentence: "node 3", "the nodes 1, 3" or "no node".
func Names(nodes []NodeID) string {
	if len(nodes) == 0 {
		return "no node"
	}
	text := make([]string, len(nodes))
	for i, n := range nodes {
		text[i] = strconv.FormatUint(uint64(n), 10)
	}
	if len(nodes) == 1 {
		return "node " + text[0]
	}
	return "the nodes " + strings.Join(text, ", ")
}

// Rank is a node's zero-based index in the member list of a view.
type Rank int

// ViewID numbers the views of a cluster consecutively from 1. Zero means none.
type ViewID uint32

// Subgroup identifies a replicated state machine: Namespace, or a data shard numbered from 1.
type Subgroup uint16

// Namespace is the subgroup that holds directories and inodes.
const Namespace Subgroup = 0

// Group identifies a total order within a view. Subgroups with the same replicas share a group, so
// a node's operations on them stay ordered without waiting for each other.
type Group uint16

// Ino is an inode number in the live filesystem. Zero means none.
type Ino uint64

// RootIno is the inode number of the root directory. FUSE requires it to be 1.
const RootIno Ino = 1

// ShardOf maps an inode number to a data shard in [1, n]. Multiplicative hashing spreads
// consecutive numbers.
func ShardOf(ino Ino, n int) Subgroup {
	return Subgroup(1 + (uint64(ino)*0x9e3779b97f4a7c15>>32)%uint64(n))
}

// Scatter hashes a number with the finalizer of SplitMix64 (Steele, Lea and Flood, Fast Splittable
// Pseudorandom Number Generators, 2014).
func Scatter(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// Quota identifies a quota on a directory tree. Zero means none.
type Quota uint64

// seqBits is the number of low bits of a Version that hold the sequence number. At a million
// messages per second, 2^40 numbers last twelve days, by which time a new view is required.
const seqBits = 40

// MaxSeq and MaxView are the largest sequence number and view ID that fit in a Version.
const (
	MaxSeq  = 1<<seqBits - 1
	MaxView = ViewID(1<<(63-seqBits) - 1)
)

// Version identifies a delivered message of a group by its view and its sequence number in that
// view. Sequence numbers start at 1 and do not count nulls. Versions increase strictly but are not
// contiguous, because a view may end at any sequence number.
type Version uint64

// MakeVersion combines a view and a sequence number. It panics if view exceeds MaxView or seq
// exceeds MaxSeq.
func MakeVersion(view ViewID, seq uint64) Version {
	if seq > MaxSeq || view > MaxView {
		panic(fmt.Sprintf("ids: version %d.%d is out of range (%d.%d)", view, seq, MaxView, uint64(MaxSeq)))
	}
	return Version(uint64(view)<<seqBits | seq)
}

// View returns the view that delivered the message.
func (v Version) View() ViewID { return ViewID(v >> seqBits) }

// Seq returns the message's sequence number within its view.
func (v Version) Seq() uint64 { return uint64(v) & MaxSeq }

// String formats v as VIEW.SEQ, the syntax of @v= paths and the command line.
func (v Version) String() string { return fmt.Sprintf("%d.%d", v.View(), v.Seq()) }

// ParseVersion parses VIEW.SEQ. It fails if either number is malformed or out of range.
func ParseVersion(s string) (Version, error) {
	a, b, ok := strings.Cut(s, ".")
	view, err1 := strconv.ParseUint(a, 10, 32)
	seq, err2 := strconv.ParseUint(b, 10, 64)
	if !ok || err1 != nil || err2 != nil || view > uint64(MaxView) || seq > MaxSeq {
		return 0, fmt.Errorf("version %q is not VIEW.SEQ, for example 3.1042", s)
	}
	return MakeVersion(ViewID(view), seq), nil
}

// Disk numbers the disks of one node. Disk 0 is its data directory. A node never reuses a number.
type Disk uint16
