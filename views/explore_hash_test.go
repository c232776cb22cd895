package views

import (
	"hash/maphash"
	"slices"
	"time"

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
	encoder
	now        time.Duration
	collecting bool
	attempts   [3][]uint64 // attempts seen, by node
	first      uint64      // lowest round seen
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
	p.member(s.member)
	if s.member.Node > 0 {
		p.attempt(s.member.Node, s.attempt)
		p.numbers(uint64(s.installed), uint64(s.caughtUpView))
		p.flags(s.active, s.survivor)
		p.round(s.round)
		p.nodes(s.links)
	}
}

func (p *stateEncoder) report(r *report) {
	p.flag(r != nil)
	if r != nil {
		p.member(r.member)
		p.attempt(r.member.Node, r.attempt)
		p.view(&r.view)
		p.flags(r.survivor, r.log.OldLeasesExpired)
		p.vector(r.received)
		p.proposal(r.accepted)
		p.u64(uint64(r.caughtUpView))
		p.u64(uint64(r.log.End))
	}
}

func (p *stateEncoder) message(m *message, to *Core) {
	p.u64(uint64(m.kind))
	switch m.kind {
	case stateMsg:
		p.state(&m.state)
	case promiseMsg:
		p.ballot(m.ballot)
		p.report(&m.report)
	case proposeMsg:
		p.proposal(m.proposal)
	case installedMsg:
		p.numbers(uint64(m.view), uint64(m.incarnation))
	default:
		p.ballot(m.ballot)
		p.nodes(m.sources)
		p.u64(uint64(m.end))
		if a := to.durable.Accepted; a != nil && a.Ballot == m.ballot { // otherwise it is ignored
			p.joinAttempts(m.attempts, &a.View)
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
	p.vector(c.received)
	p.numbers(uint64(c.phase), uint64(c.caughtUpView), uint64(c.source), uint64(c.sourceView))
	p.joinAttempts(c.joinAttempts, &c.durable.View)
	for id := ids.NodeID(1); id <= 3; id++ {
		s, i := c.states[id], c.installed[id]
		p.flag(c.up[id])
		p.state(&s)
		p.numbers(uint64(i.view), uint64(i.incarnation))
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
