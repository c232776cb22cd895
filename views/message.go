package views

import (
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// messageKind is the first field of an encoded message.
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
	kind        messageKind
	state       state
	ballot      Ballot // all kinds except state, propose and installed
	report      report // promise
	proposal    *Proposal
	sources     []ids.NodeID // decided: nodes to fetch from; empty in the first round
	end         ids.Version  // ready: last version in the log
	hash        uint64       // ready: running hash of the log up to end
	complete    ids.Version  // ready: see LogStatus.Complete
	attempts    []uint64     // commit: attempt of each member's promise, by rank, or 0
	awaitLeases bool         // commit: see Effect.MustAwaitLeases
	view        ids.ViewID   // installed
	incarnation uint32       // installed: the sender's incarnation
}

func (m *message) encode() []byte {
	var e encoder
	e.u64(uint64(m.kind))
	switch m.kind {
	case stateMsg:
		s := &m.state
		e.member(s.member)
		e.u64(s.attempt)
		e.u64(uint64(s.installed))
		e.flag(s.active)
		e.flag(s.survivor)
		e.u64(uint64(s.caughtUpView))
		e.u64(s.round)
		e.nodes(s.links)
		e.peers(s.nodes)
	case promiseMsg:
		e.ballot(m.ballot)
		e.report(&m.report)
	case proposeMsg:
		e.proposal(m.proposal)
	case installedMsg:
		e.u64(uint64(m.view))
		e.u64(uint64(m.incarnation))
	default:
		e.ballot(m.ballot)
		e.nodes(m.sources)
		e.u64(uint64(m.end))
		e.u64(uint64(m.complete))
		e.u64(m.hash)
		e.vector(m.attempts)
		e.flag(m.awaitLeases)
	}
	return e.b
}

func (e *encoder) report(r *report) {
	e.member(r.member)
	e.u64(r.attempt)
	e.view(&r.view)
	e.flag(r.survivor)
	e.vector(r.received)
	e.proposal(r.accepted)
	e.u64(uint64(r.caughtUpView))
	e.peers(r.change)
	e.u64(uint64(r.exclude))
	e.u64(uint64(r.log.End))
	e.u64(uint64(r.log.Floor))
	e.flag(r.log.OldLeasesExpired)
	e.flag(r.log.Lost)
	e.u64(r.log.MinRing)
}

func decodeMessage(b []byte) (message, error) {
	d := decoder{codec.NewDecoder(b)}
	m := message{kind: messageKind(d.Uvarint())}
	switch m.kind {
	case stateMsg:
		m.state = state{
			member: d.member(), attempt: d.Uvarint(), installed: ids.ViewID(d.Uint32()),
			active: d.Bool(), survivor: d.Bool(), caughtUpView: ids.ViewID(d.Uint32()),
			round: d.round(), links: d.nodes(), nodes: d.peers(),
		}
	case promiseMsg:
		m.ballot = d.ballot()
		m.report = d.report()
	case proposeMsg:
		m.proposal = d.proposal()
		d.Require(m.proposal != nil)
	case installedMsg:
		m.view = ids.ViewID(d.Uint32())
		m.incarnation = d.Uint32()
	case prepareMsg, acceptedMsg, decidedMsg, readyMsg, commitMsg:
		m.ballot = d.ballot()
		m.sources = d.nodes()
		m.end, m.complete, m.hash, m.attempts = d.version(), d.version(), d.Uvarint(), d.vector()
		m.awaitLeases = d.Bool()
	default:
		return m, errs.New(errs.Corrupt, "view message has unknown kind %d", m.kind)
	}
	return m, d.done("view message")
}

func (d *decoder) report() report {
	return report{
		member: d.member(), attempt: d.Uvarint(), view: d.view(), survivor: d.Bool(), received: d.vector(),
		accepted: d.proposal(), caughtUpView: ids.ViewID(d.Uint32()), change: d.peers(), exclude: d.node(),
		log: LogStatus{
			End: d.version(), Floor: hlc.Timestamp(d.Uvarint()),
			OldLeasesExpired: d.Bool(), Lost: d.Bool(), MinRing: d.Uvarint(),
		},
	}
}
