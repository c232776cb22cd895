package views

import (
	"errors"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tagged"
)

// Limits on decoded values.
const (
	maxMembers = 1 << 10
	maxAddr    = 1 << 10
	maxRound   = 1<<31 - 1 // a higher round could overflow Ballot.Number once it is incremented
)

// durableFormat is the first byte of an encoded PersistentState.
const durableFormat = 6

// Encode serializes s for DecodePersistentState.
func (s *PersistentState) Encode() []byte { return tagged.Append([]byte{durableFormat}, s) }

// DecodePersistentState parses the output of Encode. It returns errs.NotSupported for an unknown
// format version or field, and errs.Corrupt for malformed input.
func DecodePersistentState(b []byte) (PersistentState, error) {
	if len(b) == 0 {
		return PersistentState{}, errs.New(errs.Corrupt, "view state is empty")
	}
	if b[0] != durableFormat {
		return PersistentState{}, errs.New(errs.NotSupported,
			"view state has format %d, want %d: it was written by another version of dfs", b[0], durableFormat)
	}
	s, err := tagged.Unmarshal[PersistentState](b[1:])
	if errors.Is(err, tagged.ErrUnknown) {
		return PersistentState{}, errs.Wrap(errs.NotSupported, err, "decode the view state")
	}
	if err != nil || !s.View.wellFormed() || s.Promised.Round > maxRound || !s.Accepted.wellFormed() {
		return PersistentState{}, errs.New(errs.Corrupt, "view state is malformed")
	}
	return s, nil
}

// wellFormedPeers checks a decoded configuration, which must be sorted by node ID.
func wellFormedPeers(peers []Peer) bool {
	for i, p := range peers {
		if len(p.Addr) > maxAddr || i > 0 && peers[i-1].Node >= p.Node {
			return false
		}
	}
	return len(peers) <= maxMembers
}

// wellFormed checks a decoded view, whose members must be sorted by node ID.
func (v *View) wellFormed() bool {
	for i := 1; i < len(v.Members); i++ {
		if v.Members[i-1].Node >= v.Members[i].Node {
			return false
		}
	}
	if v.MinRings != nil && len(v.MinRings) != len(v.Members) {
		return false
	}
	if v.Ended != nil && (v.Ended.View >= v.ID || len(v.Ended.Upto) > maxMembers) {
		return false
	}
	return v.ID < ids.MaxView && len(v.Members) <= maxMembers && wellFormedPeers(v.Nodes)
}

// wellFormed checks a decoded proposal, which may be nil.
func (p *Proposal) wellFormed() bool {
	if p == nil {
		return true
	}
	if p.Trim != nil && (p.Trim.View != p.Base.ID || len(p.Trim.Upto) > maxMembers) {
		return false
	}
	return p.Ballot.Round <= maxRound && p.View.ID == p.Base.ID+1 && p.View.wellFormed() && p.Base.wellFormed()
}
