package views

import (
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tagged"
)

// messageKind selects the fields of a message.
type messageKind uint64

const (
	stateMsg     messageKind = 1 // broadcast: the sender's state
	prepareMsg   messageKind = 2 // from the leader: promise this ballot
	promiseMsg   messageKind = 3 // to the leader: promise and report
	proposeMsg   messageKind = 4 // from the leader: accept this proposal
	acceptedMsg  messageKind = 5 // to the leader: the proposal is persisted
	decidedMsg   messageKind = 6 // from the leader: all accepted; complete the log
	readyMsg     messageKind = 7 // to the leader: the log is complete and durable
	commitMsg    messageKind = 8 // from the leader: install the view
	installedMsg messageKind = 9 // broadcast: the sender's rings accept writes
)

// message is the union of all protocol messages. Field comments name the kinds that use the field.
type message struct {
	Kind        messageKind  `cbor:"1,keyasint,omitempty"`
	State       state        `cbor:"2,keyasint,omitzero"`
	Ballot      Ballot       `cbor:"3,keyasint,omitzero"` // all kinds except state, propose and installed
	Report      report       `cbor:"4,keyasint,omitzero"` // promise
	Proposal    *Proposal    `cbor:"5,keyasint,omitempty"`
	Sources     []ids.NodeID `cbor:"6,keyasint,omitempty"`  // decided: nodes to fetch from; empty in the first round
	End         ids.Version  `cbor:"7,keyasint,omitempty"`  // ready: last version in the log
	Hash        uint64       `cbor:"8,keyasint,omitempty"`  // ready: running hash of the log up to end
	Complete    ids.Version  `cbor:"9,keyasint,omitempty"`  // ready: see LogStatus.Complete
	Attempts    []uint64     `cbor:"10,keyasint,omitempty"` // commit: attempt of each member's promise, by rank, or 0
	AwaitLeases bool         `cbor:"11,keyasint,omitempty"` // commit: see Effect.MustAwaitLeases
	View        ids.ViewID   `cbor:"12,keyasint,omitempty"` // installed
	Incarnation uint32       `cbor:"13,keyasint,omitempty"` // installed: the sender's incarnation
}

func (m *message) encode() []byte { return tagged.Marshal(m) }

func decodeMessage(b []byte) (message, error) {
	m, err := tagged.Unmarshal[message](b)
	switch {
	case err != nil:
		return message{}, errs.Wrap(errs.Corrupt, err, "view message is malformed")
	case m.Kind < stateMsg || m.Kind > installedMsg:
		return message{}, errs.Wrap(errs.Corrupt, tagged.ErrUnknown, "view message has kind %d", m.Kind)
	case !m.wellFormed():
		return message{}, errs.New(errs.Corrupt, "view message is malformed")
	}
	return m, nil
}

func (m *message) wellFormed() bool {
	if m.Kind == proposeMsg && m.Proposal == nil {
		return false
	}
	return m.State.wellFormed() && m.Report.wellFormed() && m.Proposal.wellFormed() &&
		m.Ballot.Round <= maxRound && len(m.Sources) <= maxMembers && len(m.Attempts) <= maxMembers
}

func (s *state) wellFormed() bool {
	return s.Round <= maxRound && len(s.Links) <= maxMembers && wellFormedPeers(s.Nodes)
}

func (r *report) wellFormed() bool {
	return r.View.wellFormed() && r.Accepted.wellFormed() && len(r.Rings.Received) <= maxMembers &&
		wellFormedPeers(r.Change)
}
