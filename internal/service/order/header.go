package order

import (
	"maps"
	"slices"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tagged"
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
	Time hlc.Timestamp `cbor:"1,keyasint,omitempty"` // 0 if there was none
	Kept ids.NodeID    `cbor:"2,keyasint,omitempty"` // of the copy whose state has replaced the others
}

// storedHeader is the form in which a Header is encoded.
type storedHeader struct {
	Running  bool             `cbor:"1,keyasint,omitempty"`
	Epoch    uint64           `cbor:"2,keyasint,omitempty"`
	Saver    streams.MemberID `cbor:"3,keyasint,omitzero"`
	Ready    []readyMember    `cbor:"4,keyasint,omitempty"`
	Conflict Conflict         `cbor:"5,keyasint,omitzero"`
	Phase    streams.Position `cbor:"6,keyasint,omitzero"`
	Stepped  hlc.Timestamp    `cbor:"7,keyasint,omitempty"`
	LastSlot uint64           `cbor:"8,keyasint,omitempty"`
	// Open has the connections as varints, because there may be more than tagged.MaxElements.
	Open []byte `cbor:"9,keyasint,omitempty"`
}

type readyMember struct {
	ID   streams.MemberID `cbor:"1,keyasint,omitzero"`
	Slot uint64           `cbor:"2,keyasint,omitempty"` // 0 if the member has none
}

// Encode returns the encoding of h.
func (h *Header) Encode() []byte {
	s := storedHeader{
		Running: h.Running, Epoch: h.Epoch, Saver: h.Saver, Conflict: h.Conflict,
		Phase: h.phase, Stepped: h.stepped, LastSlot: h.lastSlot,
		Open: codec.AppendUvarints(nil, slices.Sorted(maps.Keys(h.open))...),
	}
	for _, m := range h.Ready { // only these have slots
		s.Ready = append(s.Ready, readyMember{ID: m, Slot: h.slots[m]})
	}
	return tagged.Marshal(s)
}

// DecodeHeader parses a header. It fails with errs.Corrupt.
func DecodeHeader(b []byte) (Header, error) {
	s, err := tagged.Unmarshal[storedHeader](b)
	if err != nil {
		return Header{}, errs.Wrap(errs.Corrupt, err, "malformed snapshot of a service")
	}
	h := Header{
		Running: s.Running, Epoch: s.Epoch, Saver: s.Saver, Conflict: s.Conflict,
		phase: s.Phase, stepped: s.Stepped, lastSlot: s.LastSlot,
		slots: map[streams.MemberID]uint64{}, open: map[uint64]bool{},
	}
	for _, m := range s.Ready {
		if m.Slot != 0 {
			h.slots[m.ID] = m.Slot
		}
		h.Ready = append(h.Ready, m.ID)
	}
	d := codec.NewDecoder(s.Open)
	for d.Len() > 0 {
		h.open[d.Uvarint()] = true
	}
	if len(s.Open) > 0 && !d.Done() || len(h.Ready) > streams.MaxMembers || h.phase.Time < 0 {
		return Header{}, errs.New(errs.Corrupt, "malformed snapshot of a service")
	}
	return h, nil
}
