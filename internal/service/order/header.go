package order

import (
	"encoding/binary"
	"maps"
	"slices"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/streams"
)

// A Header is the state of a Core at the beginning of a pause, or at a Check. It precedes the
// server's state in a snapshot.
type Header struct {
	Running  bool               // the service is not in a pause, so the snapshot is a checkpoint
	Epoch    uint64             // counts the epochs so far
	Saver    streams.MemberID   // of the last pause or checkpoint; zero before the first
	Ready    []streams.MemberID // in the order in which they joined
	Conflict Conflict           // the last one since an operator has asked for an epoch

	phase   streams.Position // where the last pause began or ended
	stepped hlc.Timestamp    // the time of the last step

	// The server knows a connection by its owner's slot, followed by the owner's number for it.
	slots    map[streams.MemberID]uint64
	lastSlot uint64
	open     map[uint64]bool
}

// A Conflict is a Check at which no state had a majority.
type Conflict struct {
	Time hlc.Timestamp // 0 if there was none
	Kept ids.NodeID    // of the copy whose state has replaced the others
}

// Encode returns the encoding of h.
func (h *Header) Encode() []byte {
	b := streams.AppendMemberID(streams.AppendPosition(codec.AppendBool(nil, h.Running), h.phase), h.Saver)
	b = codec.AppendUvarints(b, h.Epoch, uint64(h.Conflict.Time), uint64(h.Conflict.Kept), uint64(h.stepped),
		h.lastSlot, uint64(len(h.Ready)))
	for _, m := range h.Ready { // only these have slots
		b = binary.AppendUvarint(streams.AppendMemberID(b, m), h.slots[m])
	}
	return codec.AppendUvarints(b, slices.Sorted(maps.Keys(h.open))...)
}

// DecodeHeader parses a header. It fails with errs.Corrupt.
func DecodeHeader(b []byte) (Header, error) {
	d := codec.NewDecoder(b)
	h := Header{
		Running: d.Bool(), phase: streams.ReadPosition(&d), Saver: streams.ReadMemberID(&d), Epoch: d.Uvarint(),
		Conflict: Conflict{hlc.Timestamp(d.Uvarint()), ids.NodeID(d.Uint32())}, stepped: hlc.Timestamp(d.Uvarint()),
		lastSlot: d.Uvarint(), slots: map[streams.MemberID]uint64{}, open: map[uint64]bool{},
	}
	for range d.Count(streams.MaxMembers) {
		m := streams.ReadMemberID(&d)
		if slot := d.Uvarint(); slot != 0 {
			h.slots[m] = slot
		}
		h.Ready = append(h.Ready, m)
	}
	for d.Len() > 0 {
		h.open[d.Uvarint()] = true
	}
	if !d.Done() {
		return Header{}, errs.New(errs.Corrupt, "malformed snapshot of a service")
	}
	return h, nil
}
