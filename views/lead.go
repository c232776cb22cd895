package views

import (
	"slices"
	"time"

	"dfs/internal/leaf/ids"
)

// leader holds the state of the ballot that this node leads.
type leader struct {
	ballot       Ballot        // zero if this node is not leading
	since        time.Duration // when the ballot started
	participants []state       // state of each participant when the ballot started
	reports      map[ids.NodeID]*report
	opened       ids.ViewID // latest view that may have opened
	proposal     *Proposal
	accepted     map[ids.NodeID]bool
	decided      bool
	ready        map[ids.NodeID]logEnd
	awaitingData bool // waiting for absent replicas before discarding records whose data only they have
}

// logEnd is the content of a participant's Ready message. See message for the fields.
type logEnd struct {
	end, complete ids.Version
	hash          uint64
}

func (l *leader) reset() { *l = leader{} }

// isParticipant reports whether node was asked for a promise.
func (l *leader) isParticipant(node ids.NodeID) bool {
	return slices.ContainsFunc(l.participants, func(s state) bool { return s.Member.Node == node })
}

// tryLead starts a ballot if this node is the leader and has no ballot that may still succeed.
func (c *Core) tryLead() {
	// Finding a clique is costly, and none is enough if all connected nodes together are not.
	if c.awaitingPeers() || c.tooFewToLead(c.Connected()) {
		return
	}
	clique := c.clique()
	if c.leaderOf(clique) != c.cfg.Self.Node || c.tooFewToLead(clique) {
		return
	}
	var participants []state
	round := c.durable.Promised.Round
	for _, n := range clique {
		s := c.states[n]
		round = max(round, s.Round)
		participants = append(participants, s)
	}
	l := &c.lead
	same := slices.EqualFunc(l.participants, participants, func(a, b state) bool {
		return a.Member == b.Member && a.Attempt == b.Attempt &&
			a.CaughtUpView == b.CaughtUpView && a.Installed == b.Installed
	})
	if l.ballot != (Ballot{}) && same && (l.decided || c.now-l.since < retryAfter) {
		if l.awaitingData {
			c.compareEnds()
		}
		return
	}
	l.reset()
	l.ballot = Ballot{Round: round + 1, Node: c.cfg.Self.Node}
	l.since = c.now
	l.participants = participants
	l.reports = map[ids.NodeID]*report{}
	l.accepted = map[ids.NodeID]bool{}
	l.ready = map[ids.NodeID]logEnd{}
	for _, n := range clique {
		c.send(n, message{Kind: prepareMsg, Ballot: l.ballot})
	}
}

// tooFewToLead reports whether a ballot among clique, which is sorted, must wait for more nodes. It
// always needs a quorum. After a restart of the whole cluster, absent nodes get Config.Grace to
// come up. The first view needs all nodes, because an absent one may hold an earlier view and its
// data.
func (c *Core) tooFewToLead(clique []ids.NodeID) bool {
	in := func(n ids.NodeID) bool {
		_, found := slices.BinarySearch(clique, n)
		return found
	}
	if !c.durable.View.isQuorum(in) {
		return true
	}
	survivors := slices.ContainsFunc(clique, func(n ids.NodeID) bool { return c.states[n].Survivor })
	missing := slices.ContainsFunc(c.durable.View.Nodes, func(p Peer) bool { return !in(p.Node) })
	first := !slices.ContainsFunc(clique, func(n ids.NodeID) bool { return c.states[n].Installed > 0 })
	if first && c.cfg.Join {
		return true
	}
	recovered := c.cfg.Recovered && c.durable.View.ID == c.cfg.State.View.ID                // V10
	return missing && (first || recovered || !survivors && c.now-c.startedAt < c.cfg.Grace) // V9
}

// onReply handles a participant's reply to this leader's ballot.
func (c *Core) onReply(from ids.NodeID, m message) {
	l := &c.lead
	if m.Ballot != l.ballot || !l.isParticipant(from) {
		return
	}
	switch m.Kind {
	case promiseMsg:
		l.reports[from] = &m.Report
		if len(l.reports) == len(l.participants) && l.proposal == nil {
			c.propose()
		}
	case acceptedMsg:
		l.accepted[from] = true
		if len(l.accepted) == len(l.participants) && !l.decided {
			l.decided = true
			for _, s := range l.participants {
				c.send(s.Member.Node, message{Kind: decidedMsg, Ballot: l.ballot})
			}
		}
	case readyMsg:
		if l.decided {
			l.ready[from] = logEnd{m.End, m.Complete, m.Hash}
			c.compareEnds()
		}
	}
}

// propose derives a proposal from the participants' reports and sends it, if it is safe to do so
// (V1, V3).
func (c *Core) propose() {
	l := &c.lead
	base, chosen := c.base()
	l.opened = l.lastOpened(&base)
	if !base.isQuorum(l.isParticipant) || !c.intersectsAllQuorums(&base) {
		return // the base view requires more participants than this node assumed
	}
	if !slices.ContainsFunc(l.participants, func(s state) bool { return l.upToDate(s.Member.Node) }) {
		return // no participant knows how the base view ended
	}
	p := &Proposal{Base: base}
	if chosen != nil {
		p.View = chosen.View
		p.Trim = chosen.Trim
	} else {
		p.Trim = l.leastReceived(&base)
		if !c.nextView(p) {
			return
		}
	}
	p.Ballot = l.ballot
	l.proposal = p
	for _, s := range l.participants {
		c.send(s.Member.Node, message{Kind: proposeMsg, Proposal: p})
	}
}

// intersectsAllQuorums reports whether every quorum of base contains a participant that has not
// lost its state, so that no earlier decision can be missed (V7).
func (c *Core) intersectsAllQuorums(base *View) bool {
	count := 0
	for _, p := range base.Nodes {
		if r := c.lead.reports[p.Node]; r != nil && !r.stateless(base.ID) {
			count++
		}
	}
	return count > len(base.Nodes)-base.Quorum()
}

// base returns the newest view that any participant knows to be installed, and the accepted
// proposal for its successor with the highest ballot, if any. As in Paxos, the leader must adopt
// that proposal because it may have been decided.
func (c *Core) base() (base View, chosen *Proposal) {
	for _, s := range c.lead.participants {
		r := c.lead.reports[s.Member.Node]
		if r.View.ID > base.ID || base.Nodes == nil {
			base = r.View
		}
		if r.Accepted != nil && r.Accepted.Base.ID > base.ID {
			base = r.Accepted.Base
		}
	}
	for _, s := range c.lead.participants {
		a := c.lead.reports[s.Member.Node].Accepted
		if a != nil && a.View.ID == base.ID+1 && (chosen == nil || a.Ballot.Compare(chosen.Ballot) > 0) {
			chosen = a
		}
	}
	return base, chosen
}

// lastOpened returns the latest view that may have opened. A view opens only after all of its
// members, which are a quorum, have installed it. A node that reports no view is no evidence
// against this, because it may have lost its disk.
func (l *leader) lastOpened(base *View) ids.ViewID {
	if base.ID == 0 {
		return 0
	}
	views := []ids.ViewID{base.ID, base.ID - 1} // candidates, along with the reported views
	// In any order: the candidates are sorted below.
	for _, r := range l.reports {
		views = append(views, min(r.View.ID, base.ID))
	}
	slices.Sort(views)
	for _, v := range slices.Backward(views) {
		have := len(base.Nodes)
		for _, p := range base.Nodes {
			r := l.reports[p.Node]
			if r == nil || r.View.ID >= v || r.View.ID == 0 {
				continue
			}
			have--
			if v == base.ID && base.Rank(p.Node) >= 0 {
				have = 0 // a member never installed the view
			}
		}
		if have >= base.Quorum() {
			return v
		}
	}
	return 0
}

// upToDate reports whether node's log is known to contain every record that all members persisted:
// node was a member of the last opened view or a later one, and has not lost its log.
func (l *leader) upToDate(node ids.NodeID) bool {
	r := l.reports[node]
	return r.View.ID >= l.opened && (r.View.ID == 0 || r.View.Rank(node) >= 0) && !r.Log.Lost
}

// leastReceived computes a new trim for base: the minimum that any survivor received. Every
// delivered message was received by all members, so the trim includes it. The result is nil if no
// participant is a survivor.
func (l *leader) leastReceived(base *View) (least *Trim) {
	for _, s := range l.participants {
		if r := l.reports[s.Member.Node]; r.Survivor && r.View.ID == base.ID {
			least = minTrim(least, base.ID, r.Rings)
		}
	}
	return least
}

// minTrim lowers t to the element-wise minimum of t and rings.Received. It allocates t if it is nil.
func minTrim(t *Trim, view ids.ViewID, rings Rings) *Trim {
	received := rings.Received
	if t == nil {
		return &Trim{View: view, Upto: slices.Clone(received), Pending: rings.Pending}
	}
	for r := range min(len(t.Upto), len(received)) {
		t.Upto[r] = min(t.Upto[r], received[r])
	}
	return t
}

// nextView computes p.View from the reports, and reports whether the view has enough members (see
// chooseMembers).
func (c *Core) nextView(p *Proposal) bool {
	l := &c.lead
	v := &p.View
	*v = View{ID: p.Base.ID + 1, Nodes: p.Base.Nodes, Ended: p.Base.Ended}
	if p.Trim != nil {
		v.Ended = p.Trim
	}
	for _, s := range l.participants {
		r := l.reports[s.Member.Node]
		if r.Change != nil && r.View.ID == p.Base.ID && p.Base.ID > 0 {
			v.Nodes = r.Change
		}
		v.Floor = max(v.Floor, r.Log.Floor)
	}
	ok := c.chooseMembers(v, p.Base.ID)
	if !ok && !slices.Equal(v.Nodes, p.Base.Nodes) {
		v.Nodes = p.Base.Nodes // drop the configuration change: it leaves too few members
		ok = c.chooseMembers(v, p.Base.ID)
	}
	v.MinRings = l.minRings(v.Members)
	return ok
}

// chooseMembers sets v.Members and reports whether they are a quorum. It picks the participants that
// installed or caught up with base, and adds the lagging and the excluded ones only if necessary.
func (c *Core) chooseMembers(v *View, base ids.ViewID) bool {
	isMember := func(n ids.NodeID) bool { return v.Rank(n) >= 0 }
	for _, all := range []bool{false, true} {
		v.Members = nil
		for _, s := range c.lead.participants {
			r := c.lead.reports[s.Member.Node]
			if !all && c.lead.excludes(s.Member.Node, base) {
				continue
			}
			if v.Configured(s.Member.Node) && (all || r.View.ID == base || base > 0 && r.CaughtUpView == base) {
				v.Members = append(v.Members, r.Member)
			}
		}
		if v.isQuorum(isMember) {
			return true
		}
	}
	return false
}

// compareEnds commits the view once the logs of all participating members end at the version chosen
// by chooseEnd, with the same hash (V5). It tells the members that differ to fetch or truncate.
func (c *Core) compareEnds() {
	l := &c.lead
	for _, s := range l.participants {
		n := s.Member.Node
		if _, ok := l.ready[n]; !ok && (l.upToDate(n) || l.proposal.View.Rank(n) >= 0) {
			return
		}
	}
	end, sources := c.chooseEnd(l.proposal)
	l.awaitingData = len(sources) > 0 && l.wouldDiscard(end) && c.now-l.since < c.cfg.Grace
	if len(sources) == 0 || l.awaitingData {
		return
	}
	sources = l.largestAgreeing(sources)
	same := true
	hash := l.ready[sources[0]].hash
	for _, m := range l.proposal.View.Members {
		r, ok := l.ready[m.Node]
		if ok && (r.end != end || r.hash != hash || r.complete < end) {
			same = false
			delete(l.ready, m.Node)
			c.send(m.Node, message{Kind: decidedMsg, Ballot: l.ballot, Sources: sources})
		}
	}
	if same {
		c.commit()
	}
}

// largestAgreeing returns the largest subset of nodes whose logs have the same hash. Logs that end
// at the same version differ only if a node has forgotten its promises, for example because it was
// restored from a backup.
func (l *leader) largestAgreeing(nodes []ids.NodeID) (largest []ids.NodeID) {
	for _, n := range nodes {
		differs := func(other ids.NodeID) bool { return l.ready[other].hash != l.ready[n].hash }
		if same := slices.DeleteFunc(slices.Clone(nodes), differs); len(same) > len(largest) {
			largest = same
		}
		if 2*len(largest) >= len(nodes) {
			break
		}
	}
	return largest
}

// caughtUpToMember reports whether a non-member's log that ends at end contains every record that
// all members persisted: it ends in the last opened view and is at least as long as an up-to-date
// log.
func (l *leader) caughtUpToMember(end ids.Version) bool {
	return end.View() == l.opened && slices.ContainsFunc(l.participants, func(s state) bool {
		r, ok := l.ready[s.Member.Node]
		return ok && l.upToDate(s.Member.Node) && end >= r.end
	})
}

// wouldDiscard reports whether an up-to-date participant has records past end.
func (l *leader) wouldDiscard(end ids.Version) bool {
	return slices.ContainsFunc(l.participants, func(s state) bool {
		r, ok := l.ready[s.Member.Node]
		return ok && l.upToDate(s.Member.Node) && r.end > end
	})
}

// chooseEnd returns the version after which the next view starts, and the nodes whose logs end
// there. It picks the longest up-to-date or caught-up log whose data is available from the
// participants. That log contains every record that a survivor delivered, unless all replicas lost
// its data, and in any case every record that all members persisted.
//
// It returns no sources while absent nodes may hold the only copy of persisted data. If no node is
// absent, the data is lost and no longer holds up the view.
func (c *Core) chooseEnd(p *Proposal) (end ids.Version, sources []ids.NodeID) {
	end, sources = c.longestLog(c.lead.dataAvailable)
	if len(sources) == 0 && c.allReady(p) {
		return c.longestLog(func(ids.Version) bool { return true })
	}
	return end, sources
}

// allReady reports whether every node that may store data of the base view has sent Ready.
func (c *Core) allReady(p *Proposal) bool {
	return !slices.ContainsFunc(p.Base.NodeIDs(), func(n ids.NodeID) bool {
		_, ok := c.lead.ready[n]
		return !ok
	})
}

// longestLog is like chooseEnd, but considers the logs for which good returns true.
func (c *Core) longestLog(good func(end ids.Version) bool) (end ids.Version, sources []ids.NodeID) {
	l := &c.lead
	for _, s := range l.participants {
		n := s.Member.Node
		r, ok := l.ready[n]
		if !ok || !l.upToDate(n) && !l.caughtUpToMember(r.end) || !good(r.end) {
			continue
		}
		if len(sources) == 0 || r.end > end {
			end = r.end
			sources = []ids.NodeID{n}
		} else if r.end == end {
			sources = append(sources, n)
		}
	}
	return end, sources
}

// dataAvailable reports whether some participant has the data of all records up to end (V8).
func (l *leader) dataAvailable(end ids.Version) bool {
	return slices.ContainsFunc(l.participants, func(s state) bool {
		r, ok := l.ready[s.Member.Node]
		return ok && r.complete >= end
	})
}

// commit tells the members to install the view.
func (c *Core) commit() {
	l := &c.lead
	attempts := make([]uint64, len(l.proposal.View.Members))
	for _, s := range l.participants {
		if r := l.proposal.View.Rank(s.Member.Node); r >= 0 {
			attempts[r] = l.reports[s.Member.Node].Attempt // may be newer than s.attempt
		}
	}
	for r, m := range l.proposal.View.Members {
		if attempts[r] > 0 {
			c.send(m.Node, message{
				Kind: commitMsg, Ballot: l.ballot, Attempts: attempts, AwaitLeases: l.mustAwaitLeases(),
			})
		}
	}
}

// mustAwaitLeases reports whether a node outside the next view may still consider an earlier view
// active, and so hold a read lease. A participant that has sent Ready does not.
func (l *leader) mustAwaitLeases() bool {
	base := &l.proposal.Base
	next := &l.proposal.View
	absent := func(n ids.NodeID) bool {
		_, ended := l.ready[n]
		return next.Rank(n) < 0 && !ended
	}
	survivors := false
	expired := false
	for _, s := range l.participants {
		if r := l.reports[s.Member.Node]; r.View.ID == base.ID && r.Survivor {
			survivors = true
			expired = expired || r.Log.OldLeasesExpired
		}
	}
	if expired {
		return slices.ContainsFunc(base.Members, func(m Member) bool { return absent(m.Node) })
	}
	return base.ID > 0 && (survivors || slices.ContainsFunc(base.Nodes, func(p Peer) bool { return absent(p.Node) }))
}
