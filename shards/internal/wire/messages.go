package wire

import (
	"math"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/slow"
	"dfs/versionlog"
)

// A Message is one of the message types of this package.
type Message interface {
	// Encode returns the message in a new buffer.
	Encode() []byte
}

// Views carries a message of the membership protocol (package views).
type Views struct{ Body []byte }

// Ping is the heartbeat between nodes that share no open view. It also spreads disk reports.
type Ping struct {
	Disk *DiskReport `cbor:"1,keyasint,omitempty"` // optional
}

// DiskReport describes the sender's disk.
type DiskReport struct {
	Total int64 `cbor:"1,keyasint,omitempty"` // bytes
	// Last operation that the sender knows all members have persisted.
	Durable   Position `cbor:"2,keyasint,omitzero"`
	Available int64    `cbor:"3,keyasint,omitempty"` // bytes for new data; negative while the reserve is in use
	Exhausted bool     `cbor:"4,keyasint,omitempty"` // optional operations must be refused
	Stranded  bool     `cbor:"5,keyasint,omitempty"` // the sender is full, is in no view and has no open files

	Others []OtherDisk `cbor:"6,keyasint,omitempty"` // the further disks of the sender, by ascending number
}

// OtherDisk is the space on a disk that does not hold the sender's replica of the group.
type OtherDisk struct {
	Number    ids.Disk `cbor:"1,keyasint,omitempty"`
	Total     int64    `cbor:"2,keyasint,omitempty"`
	Available int64    `cbor:"3,keyasint,omitempty"`
}

// Position identifies an operation in the total order.
type Position struct {
	Version ids.Version   `cbor:"1,keyasint,omitempty"`
	Time    hlc.Timestamp `cbor:"2,keyasint,omitempty"`
}

// Shutdown announces that the sender is stopping and has given up its read lease.
type Shutdown struct{}

// TrimConfirmed announces that the registry has accepted the trim of a view (package arbiter).
type TrimConfirmed struct {
	View ids.ViewID `cbor:"1,keyasint,omitempty"`
}

// Floor tells the peers where the sender's hybrid clock would continue after a crash, and how far the
// sender wants theirs to be saved.
type Floor struct {
	Saved  hlc.Timestamp `cbor:"1,keyasint,omitempty"`
	Wanted hlc.Timestamp `cbor:"2,keyasint,omitempty"`
}

// Compare asks the members of a view for a Digest of their state at a timestamp.
type Compare struct {
	View     ids.ViewID    `cbor:"1,keyasint,omitempty"`
	At       hlc.Timestamp `cbor:"2,keyasint,omitempty"`
	Suspects []ids.NodeID  `cbor:"3,keyasint,omitempty"` // nodes that differed when they were last compared
}

// Digest is a member's answer to Compare, which it sends to all members.
type Digest struct {
	Compare `cbor:"1,keyasint,omitzero"` // it may overtake the request, so it repeats it
	Version ids.Version                  `cbor:"2,keyasint,omitempty"` // last operation in the state
	Log     uint64                       `cbor:"3,keyasint,omitempty"` // running hash of the log up to Version
	State   uint64                       `cbor:"4,keyasint,omitempty"` // hash of the rows
}

// FetchReq asks for the log records that follow an operation.
type FetchReq struct {
	// Number of the view change's ballot, or ForCatchUp, or ForGapRepair.
	Ballot uint64   `cbor:"1,keyasint,omitempty"`
	After  Position `cbor:"2,keyasint,omitzero"`
	// Running hash of the sender's log up to After; unused with ForGapRepair.
	Hash uint64 `cbor:"3,keyasint,omitempty"`
	// Landmark is the sender's latest one, or zero. See FetchForgotten.
	Landmark Position `cbor:"4,keyasint,omitzero"`
}

// Values of FetchReq.Ballot outside of a view change.
const (
	ForCatchUp   = 0              // answered by members of an open view
	ForGapRepair = math.MaxUint64 // answered at once by any node
)

// FetchResp answers a FetchReq. Its first two fields repeat the request.
type FetchResp struct {
	Ballot uint64
	After  ids.Version
	Status FetchStatus
	// These two are present only if Status.Truncates.
	Common  ids.Version // the source's last version before After
	Hash    uint64      // running hash of its log up to Common, or 0 if it cannot tell
	Records []byte      // consecutive records; present otherwise
}

// FetchStatus is the outcome of a FetchReq.
type FetchStatus byte

// The outcomes of a FetchReq.
const (
	FetchMore       FetchStatus = 0 // more records follow
	FetchDone       FetchStatus = 1 // the source has no further records
	FetchTruncate   FetchStatus = 2 // the source's log continues differently after Common
	FetchCompacted  FetchStatus = 3 // the records were compacted away; use state transfer
	FetchSourceEnds FetchStatus = 4 // the source's log ends at Common
	FetchDiverged   FetchStatus = 5 // the source has version After, but other operations up to it
	FetchForgotten  FetchStatus = 6 // like FetchCompacted, but the source's history lacks the landmark
)

// Truncates reports whether the requester's log has a suffix that the source's lacks.
func (s FetchStatus) Truncates() bool { return s == FetchTruncate || s == FetchSourceEnds }

// RepairReq asks for a record whose data is corrupt or missing at the sender.
type RepairReq struct {
	Version ids.Version `cbor:"1,keyasint,omitempty"`
}

// RepairResp answers a RepairReq.
type RepairResp struct {
	Version ids.Version
	Record  []byte // empty if the source has no intact copy
}

// BackfillReq asks for records that the sender has without their data.
type BackfillReq struct {
	ID       uint64        `cbor:"1,keyasint,omitempty"`
	Versions []ids.Version `cbor:"2,keyasint,omitempty"` // at least one
}

// BackfillResp answers a BackfillReq with the records that the source has and that fit.
type BackfillResp struct {
	ID      uint64
	Records []byte
}

// StateReq reports that the receiver has stored Seq pieces of state transfer ID, and asks for more. The
// request with Seq 0 begins the transfer.
type StateReq struct {
	ID  uint64 `cbor:"1,keyasint,omitempty"`
	Seq uint64 `cbor:"2,keyasint,omitempty"`
	// Intact asks the source to verify its state first, and to send it only if nothing is damaged or
	// missing.
	Intact bool `cbor:"3,keyasint,omitempty"`
	// Kept has the checksums of at most MaxPieces segment files that the receiver has kept from earlier
	// transfers. They are consecutive, and KeptFrom is the number of the first.
	KeptFrom uint64           `cbor:"4,keyasint,omitempty"`
	Kept     []versionlog.Sum `cbor:"5,keyasint,omitempty"`
}

// AbortTransfer is the StateReq.Seq that cancels a transfer. It gets no response.
const AbortTransfer = math.MaxUint64

// StateResp carries piece number Seq, counted from 0, of state transfer ID.
type StateResp struct {
	ID, Seq uint64
	Piece   []byte // not empty; see DecodePiece
}

// SlowReport carries a report of the detector of slow members.
type SlowReport struct {
	slow.Report `cbor:"1,keyasint,omitzero"`
}

// Probe measures a link. The receiver returns it with Reply set.
type Probe struct {
	SentAt  time.Duration // by the clock of the node that measures
	Reply   bool
	Padding []byte
}

// Demote announces that a view ends to exclude a slow member.
type Demote struct {
	View    ids.ViewID   `cbor:"1,keyasint,omitempty"`
	Verdict slow.Verdict `cbor:"2,keyasint,omitzero"`
}
