package views

import (
	"encoding/binary"
	"hash/maphash"
	"slices"
	"time"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/ids"
)

// hash fingerprints a TestExplore state: all Cores, logs and links. To merge equivalent states, it
// preserves only the order of attempts, the differences between rounds, and whether each recorded
// time equals the current time.
func (x *search) hash(s modelState) uint64 {
	p := stateEncoder{now: s.now, first: 1 << 62}
	for _, p.collecting = range []bool{true, false} {
		p.b = x.buf[:0]
		p.numbers(uint64(s.failures), uint64(s.recoveries))
		for _, n := range s.nodes {
			p.node(n)
			for _, o := range s.nodes {
				q := s.links[[2]int{int(n.id), int(o.id)}]
				p.u64(uint64(len(q)))
				for _, b := range q {
					p.message(x.decoded(b), o.core)
				}
			}
		}
		for v := range ids.ViewID(len(s.trims) + 1) {
			p.trim(s.trims[v+1])
		}
		for i := range p.attempts {
			slices.Sort(p.attempts[i])
			p.attempts[i] = slices.Compact(p.attempts[i])
		}
		x.buf = p.b
	}
	return maphash.Bytes(x.seed, p.b)
}

// decoded is a memoized decodeMessage.
func (x *search) decoded(b []byte) *message {
	m, ok := x.messages[string(b)]
	if !ok {
		var err error
		if m, err = decodeMessage(b); err != nil {
			x.t.Fatal(err)
		}
		x.messages[string(b)] = m
	}
	return &m
}

// stateEncoder serializes a state in canonical form. It runs twice; the first pass collects the
// attempts and rounds to normalize.
type stateEncoder struct {
	b          []byte
	now        time.Duration
	collecting bool
	attempts   [3][]uint64 // attempts seen, by node
	first      uint64      // lowest round seen
}

func (p *stateEncoder) u64(v uint64)             { p.b = binary.AppendUvarint(p.b, v) }
func (p *stateEncoder) flag(v bool)              { p.b = codec.AppendBool(p.b, v) }
func (p *stateEncoder) nodes(nodes []ids.NodeID) { p.b = codec.AppendList(p.b, nodes) }
func (p *stateEncoder) vector(byRank []uint64)   { p.b = codec.AppendList(p.b, byRank) }
func (p *stateEncoder) member(m Member)          { p.numbers(uint64(m.Node), uint64(m.Incarnation)) }

func (p *stateEncoder) trim(t *Trim) {
	p.flag(t != nil)
	if t != nil {
		p.u64(uint64(t.View))
		p.vector(t.Upto)
	}
}

func (p *stateEncoder) view(v *View) {
	p.numbers(uint64(v.ID), uint64(v.Floor), uint64(len(v.Members)), uint64(len(v.Nodes)))
	for _, m := range v.Members {
		p.member(m)
	}
	for _, peer := range v.Nodes {
		p.u64(uint64(peer.Node))
		p.flag(peer.Leaving)
		p.b = codec.AppendBytes(p.b, peer.Addr)
	}
	p.vector(v.MinRings)
	p.trim(v.Ended)
}

func (p *stateEncoder) numbers(all ...uint64) {
	for _, v := range all {
		p.u64(v)
	}
}

func (p *stateEncoder) flags(all ...bool) {
	for _, v := range all {
		p.flag(v)
	}
}

func (p *stateEncoder) attempt(node ids.NodeID, a uint64) {
	if all := &p.attempts[node-1]; a == 0 {
		p.u64(0)
	} else if p.collecting {
		*all = append(*all, a)
	} else {
		i, _ := slices.BinarySearch(*all, a)
		p.u64(uint64(i) + 1)
	}
}

// joinAttempts encodes the attempt of each member of v.
func (p *stateEncoder) joinAttempts(attempts []uint64, v *View) {
	for r, a := range attempts {
		p.attempt(v.Members[r].Node, a)
	}
}

func (p *stateEncoder) round(r uint64) {
	if r > 0 {
		p.first = min(p.first, r)
		r -= p.first - 1
	}
	p.u64(r)
}

func (p *stateEncoder) ballot(b Ballot) { p.round(b.Round); p.u64(uint64(b.Node)) }

func (p *stateEncoder) proposal(a *Proposal) {
	p.flag(a != nil)
	if a != nil {
		p.ballot(a.Ballot)
		p.view(&a.View)
		p.view(&a.Base)
		p.trim(a.Trim)
	}
}

func (p *stateEncoder) state(s *state) {
	p.member(s.Member)
	if s.Member.Node > 0 {
		p.attempt(s.Member.Node, s.Attempt)
		p.numbers(uint64(s.Installed), uint64(s.CaughtUpView))
		p.flags(s.Active, s.Survivor)
		p.round(s.Round)
		p.nodes(s.Links)
	}
}

func (p *stateEncoder) report(r *report) {
	p.flag(r != nil)
	if r != nil {
		p.member(r.Member)
		p.attempt(r.Member.Node, r.Attempt)
		p.view(&r.View)
		p.flags(r.Survivor, r.Log.OldLeasesExpired)
		p.vector(r.Rings.Received)
		p.proposal(r.Accepted)
		p.u64(uint64(r.CaughtUpView))
		p.u64(uint64(r.Log.End))
	}
}

func (p *stateEncoder) message(m *message, to *Core) {
	p.u64(uint64(m.Kind))
	switch m.Kind {
	case stateMsg:
		p.state(&m.State)
	case promiseMsg:
		p.ballot(m.Ballot)
		p.report(&m.Report)
	case proposeMsg:
		p.proposal(m.Proposal)
	case installedMsg:
		p.numbers(uint64(m.View), uint64(m.Incarnation))
	default:
		p.ballot(m.Ballot)
		p.nodes(m.Sources)
		p.u64(uint64(m.End))
		if a := to.durable.Accepted; a != nil && a.Ballot == m.Ballot { // otherwise it is ignored
			p.joinAttempts(m.Attempts, &a.View)
		}
	}
}

func (p *stateEncoder) node(n *node) {
	c := n.core
	p.numbers(uint64(n.inc), uint64(len(n.log)), uint64(n.synced), uint64(n.received))
	for _, m := range n.log {
		p.u64(uint64(m.version))
	}
	p.flags(n.trimmed, n.open, n.fetching != nil)
	if f := n.fetching; f != nil {
		p.numbers(uint64(f.Kind), uint64(f.To), f.Number&(1<<32-1))
		p.round(f.Number >> 32)
	}
	p.view(&c.durable.View)
	p.ballot(c.durable.Promised)
	p.proposal(c.durable.Accepted)
	p.flags(c.startedAt == p.now, c.caughtUpAt == p.now, c.opened, c.survivor)
	p.attempt(n.id, c.attempt)
	p.ballot(c.ballot)
	p.vector(c.rings.Received)
	p.numbers(uint64(c.phase), uint64(c.caughtUpView), uint64(c.source), uint64(c.sourceView))
	p.joinAttempts(c.joinAttempts, &c.durable.View)
	for id := ids.NodeID(1); id <= 3; id++ {
		s, i := c.states[id], c.installed[id]
		p.flag(c.up[id])
		p.state(&s)
		p.numbers(uint64(i.View), uint64(i.Incarnation))
	}
	p.leader(&c.lead)
}

func (p *stateEncoder) leader(l *leader) {
	p.ballot(l.ballot)
	if l.ballot == (Ballot{}) {
		return
	}
	p.flags(l.since == p.now, l.decided)
	p.u64(uint64(l.opened))
	for i := range l.participants {
		p.state(&l.participants[i])
	}
	p.proposal(l.proposal)
	for id := ids.NodeID(1); id <= 3; id++ {
		end, ready := l.ready[id]
		p.flags(l.accepted[id], ready)
		p.u64(uint64(end.end))
		p.report(l.reports[id])
	}
}
