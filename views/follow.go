package views

import (
	"slices"

	"dfs/internal/leaf/ids"
)

// awaitingPeers reports whether it is too early for a ballot because a connected peer has not sent
// its state or is still in a view. Such a peer will either wedge or admit this node.
func (c *Core) awaitingPeers() bool {
	return slices.ContainsFunc(c.Connected(), func(n ids.NodeID) bool {
		s, known := c.states[n]
		return !known || s.Active && s.Installed >= c.durable.View.ID
	})
}

// clique returns the fully connected set of nodes that, to this node's knowledge, should decide the
// next view. A candidate must not be in an active view. It must also be configured in the installed
// or accepted view, have installed a later view, or have caught up. The largest set found wins;
// ties go to the lowest node IDs.
func (c *Core) clique() []ids.NodeID {
	var nodes []ids.NodeID
	next := c.durable.Accepted
	for _, n := range c.Connected() {
		configured := c.durable.View.Configured(n) || next != nil && next.View.Configured(n)
		s, known := c.states[n]
		if known && !s.Active && (configured || s.Installed > c.durable.View.ID || s.CaughtUpView > 0) {
			nodes = append(nodes, n)
		}
	}
	return largestClique(nodes, c.states)
}

// leaderOf returns the lowest node in clique that has installed the latest view, or 0. Only such
// nodes know the current configuration; with stale configurations, nodes could each wait for
// another to lead. Before the first view, the lowest configured node leads.
func (c *Core) leaderOf(clique []ids.NodeID) ids.NodeID {
	latest := ids.ViewID(0)
	for _, n := range clique {
		latest = max(latest, c.states[n].Installed)
	}
	for _, n := range clique {
		if c.states[n].Installed == latest && (latest > 0 || c.durable.View.Configured(n)) {
			return n
		}
	}
	return 0
}

// proceed takes the actions that need no message from a leader: catching up and starting a ballot.
func (c *Core) proceed() {
	if c.phase == active || c.evicted {
		return
	}
	if c.phase != seeking && c.excluded() {
		c.phase = seeking
		c.attempt++ // a leader that waits for this node must notice
		c.broadcastState()
	}
	if c.phase == seeking {
		c.catchUp()
	}
	c.tryLead()
}

// excluded reports whether a peer is active in a newer view, other than one that this node has
// accepted as a member. That view may have ended already, if a later ballot committed it without this
// node.
func (c *Core) excluded() bool {
	own := c.durable.View.ID
	if a := c.durable.Accepted; c.phase >= accepted && slices.Contains(a.View.Members, c.cfg.Self) {
		own = a.View.ID
	}
	// In any order: one match is enough.
	for n, s := range c.states {
		if n != c.cfg.Self.Node && s.Active && s.Installed > own {
			return true
		}
	}
	return false
}

// catchUp starts catching up with the newest active view, unless a catch-up is running or has just
// finished.
func (c *Core) catchUp() {
	if c.source != 0 && (c.caughtUpView != c.sourceView || c.now-c.caughtUpAt < retryAfter) {
		if s, ok := c.states[c.source]; ok && s.Active && s.Installed == c.sourceView {
			return
		}
	}
	// never regress
	source := ids.NodeID(0)
	newest := max(c.durable.View.ID+1, c.caughtUpView) - 1
	for _, n := range c.Connected() {
		if s, ok := c.states[n]; ok && s.Active && s.Installed > newest {
			source = n
			newest = s.Installed
		}
	}
	c.source = source
	c.sourceView = newest
	if source != 0 {
		var others []ids.NodeID
		for _, n := range c.Connected() {
			if s := c.states[n]; n != source && s.Active && s.Installed == newest {
				others = append(others, n)
			}
		}
		c.emit(Effect{Kind: CatchUp, To: source, Others: others})
	}
}

// onPrepare promises ballot b if it is the highest so far and comes from the expected leader.
func (c *Core) onPrepare(from ids.NodeID, b Ballot) {
	if c.phase == active || c.evicted || b.Node != from ||
		b.Compare(c.durable.Promised) <= 0 || c.leaderOf(c.clique()) != from {
		return
	}
	if c.phase != seeking && c.ballot.Node != from {
		c.attempt++ // the previous leader must neither wait for this node nor count it
		c.broadcastState()
	}
	c.durable.Promised = b
	c.persist()
	c.phase = promised
	c.ballot = b
	r := report{
		Member: c.cfg.Self, Attempt: c.attempt, View: c.durable.View,
		Survivor: c.survivor, Accepted: c.durable.Accepted,
		CaughtUpView: c.caughtUpView, Change: c.change, Exclude: c.exclude, Log: c.cfg.LogStatus(),
	}
	if c.survivor {
		r.Rings = c.rings
	}
	c.send(from, message{Kind: promiseMsg, Ballot: b, Report: r})
}

// onPropose accepts a proposal of the ballot that this node follows (V1).
func (c *Core) onPropose(p *Proposal) {
	if c.phase != promised || p.Ballot != c.ballot || p.View.ID <= c.durable.View.ID {
		return
	}
	c.durable.Accepted = p
	c.persist()
	c.phase = accepted
	c.send(p.Ballot.Node, message{Kind: acceptedMsg, Ballot: p.Ballot})
}

// onDecided brings the log to the end of the base view. The first Decided message makes the node
// deliver from its own rings. If the leader then finds that the log differs from the chosen one or
// lacks data, it sends another with the sources to fetch from.
func (c *Core) onDecided(m message) {
	if m.Ballot != c.ballot || c.phase != accepted && c.phase != ready {
		return // this ballot has no accepted proposal to act on
	}
	p := c.durable.Accepted
	number := p.Ballot.Number()
	switch {
	case c.phase == accepted && len(m.Sources) == 0:
		e := Effect{Kind: DeliverTrim, Number: number}
		// If the base view was installed without this node, its Ended trim applies to these rings.
		for _, t := range []*Trim{p.Trim, p.Base.Ended} {
			if c.survivor && t != nil && t.View == c.durable.View.ID {
				e.Trim = t
			}
		}
		c.phase = finishing
		c.emit(e)
	case c.phase == ready && len(m.Sources) > 0:
		// a Fetch supersedes a CatchUp
		c.phase = finishing
		c.source = 0
		if slices.Contains(m.Sources, c.cfg.Self.Node) {
			m.Sources = []ids.NodeID{c.cfg.Self.Node}
		}
		c.emit(Effect{Kind: Fetch, To: m.Sources[0], Others: m.Sources[1:], Number: number})
	}
}

// Finished completes the DeliverTrim or Fetch effect with the given Number. The result must be
// durable. Calls for an abandoned ballot are ignored.
func (c *Core) Finished(number uint64) []Effect {
	if c.Finishing(number) {
		c.sendReady()
	}
	return c.takeEffects()
}

// Finishing reports whether the core still waits for a call of Finished with the given number.
func (c *Core) Finishing(number uint64) bool {
	return c.phase == finishing && number == c.ballot.Number()
}

func (c *Core) sendReady() {
	c.phase = ready
	log := c.cfg.LogStatus()
	m := message{Kind: readyMsg, Ballot: c.ballot, End: log.End, Complete: log.Complete, Hash: log.Hash}
	c.send(c.ballot.Node, m)
}

// install makes the accepted view the current one (V1).
func (c *Core) install(commit *message) {
	p := c.durable.Accepted
	c.emit(Effect{Kind: Truncate})
	c.durable = PersistentState{View: p.View, Promised: c.durable.Promised}
	c.survivor = false
	c.rings = Rings{}
	c.caughtUpView = 0
	c.change = nil
	c.source = 0
	c.phase = active
	c.opened = false
	c.exclude = 0
	c.joinAttempts = commit.Attempts
	c.lead.reset()
	c.persist()
	c.emit(Effect{Kind: Activate, View: p.View, MustAwaitLeases: commit.AwaitLeases})
	c.broadcastState()
	c.broadcast(message{Kind: installedMsg, View: p.View.ID, Incarnation: c.cfg.Self.Incarnation})
	for r, m := range p.View.Members {
		// A new link may not have carried a state yet. onState checks it when it arrives.
		if s, known := c.states[m.Node]; m != c.cfg.Self && (!c.up[m.Node] || known && c.hasLeft(ids.Rank(r), &s)) {
			c.wedge() // the decided view includes a member that is already gone
			return
		}
	}
}

// maybeOpen opens the view for writing once every member has activated it.
func (c *Core) maybeOpen() {
	if c.phase != active || c.opened {
		return
	}
	for _, m := range c.durable.View.Members {
		if j, ok := c.installed[m.Node]; !ok || j.View != c.durable.View.ID || j.Incarnation != m.Incarnation {
			return
		}
	}
	c.opened = true
	c.emit(Effect{Kind: Open, View: c.durable.View})
	c.maybeAdmit() // a node may already have caught up from another member
}
