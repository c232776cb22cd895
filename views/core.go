package views

import (
	"fmt"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Config configures a Core.
type Config struct {
	Self  Member
	Nodes []Peer          // initial configuration; a persisted view overrides it
	State PersistentState // as last persisted; zero for a new node
	// Join means that views exist already, so this node must not lead a ballot for the first one.
	Join bool
	// Recovered means that State comes from PersistentState.Without. The next view then needs all nodes (V10).
	Recovered bool
	// LogStatus returns the current state of the local log and clock, for reports to the leader.
	LogStatus func() LogStatus
	// Grace is how long a leader that has a quorum still waits for absent nodes: for any configured
	// node in the first view change after startup, and for those that alone may have the data of
	// recent records in every view change. Zero disables waiting.
	Grace time.Duration
}

// EffectKind identifies an action that the caller must execute.
type EffectKind int

// Effect kinds. The comments refer to fields of Effect.
const (
	// Send transmits Message to node To. The message may be dropped if the link is down.
	Send EffectKind = iota
	// Wedge wedges the active view. The caller then calls Wedged.
	Wedge
	// Persist makes State durable. It must complete before any later effect is executed.
	Persist
	// DeliverTrim delivers the messages in the wedged view's rings up to Trim, unless Trim is nil.
	// In either case the caller then syncs the log, calls Finished(Number) and starts to backfill
	// missing data.
	DeliverTrim
	// Fetch copies missing log records from To or Others (none if To is this node) and missing data
	// from any replica. The caller then syncs and calls Finished(Number). A later Fetch or CatchUp
	// supersedes it.
	Fetch
	// CatchUp copies the current log from To or Others, which are members of an active view that
	// excludes this node, and missing data from any replica. The caller then syncs and calls
	// CaughtUp.
	CatchUp
	// Truncate drops any log records past the end that Finished reported, now that the next view is
	// certain to start there. It precedes Persist, so a node never has both the new view and such
	// records.
	Truncate
	// Activate allocates and registers the rings of View. The caller must not write to peers yet.
	Activate
	// Open signals that every member has activated View, so writing may begin.
	Open
	// ConfigChanged reports the configuration of a view newer than the installed one. Only View.ID
	// and View.Nodes are set. The caller must connect to these nodes, or this node can never be
	// admitted.
	ConfigChanged
)

// Effect is an action for the caller. Effects must be executed in order. Kind determines which
// fields are set.
type Effect struct {
	Kind    EffectKind
	To      ids.NodeID
	Others  []ids.NodeID
	Message []byte
	State   PersistentState
	Trim    *Trim
	View    View
	Number  uint64
	// MustAwaitLeases is set on Activate if the participants cannot rule out that an excluded node
	// still considers an earlier view active, and so may hold a read lease.
	MustAwaitLeases bool
}

// phase is this node's progress through a view change.
type phase int

const (
	seeking   phase = iota // not following a ballot
	promised               // promise sent; the leader is collecting reports
	accepted               // proposal persisted
	finishing              // delivering up to the trim, or fetching
	ready                  // log synced and its end reported to the leader
	active                 // view installed
)

// retryAfter is how long a leader waits before retrying an undecided ballot, and how long a
// caught-up node waits for admission before catching up again.
const retryAfter = time.Second

// Core is the membership state machine of one node. It is not safe for concurrent use.
type Core struct {
	cfg       Config
	durable   PersistentState
	now       time.Duration
	startedAt time.Duration

	attempt      uint64 // incremented whenever this node restarts its view change
	phase        phase
	ballot       Ballot     // ballot being followed; unused while seeking
	opened       bool       // every member has activated the installed view
	survivor     bool       // this node still holds the rings of durable.View
	rings        Rings      // of the wedged view
	caughtUpView ids.ViewID // view that this node has caught up with as a non-member
	change       []Peer     // configuration requested for the successor of durable.View
	exclude      ids.NodeID // member to leave out of the successor of durable.View, or 0
	evicted      bool       // see SetEvicted
	configView   ids.ViewID // latest view reported in a ConfigChanged effect

	source     ids.NodeID           // node to catch up from, or 0
	sourceView ids.ViewID           // active view of source
	caughtUpAt time.Duration        // time of the last CaughtUp call
	up         map[ids.NodeID]bool  // connected nodes, including this one
	states     map[ids.NodeID]state // latest state of each connected node
	// joinAttempts holds, by rank, the attempt in which each member joined the installed view. An
	// inactive state from that attempt or an earlier one is stale.
	joinAttempts []uint64
	installed    map[ids.NodeID]message // last installedMsg from each peer
	lead         leader
	effects      []Effect
	inbox        []message // messages from this node to itself
}

// New returns an idle Core. Call Start before feeding it events.
func New(cfg Config) *Core {
	c := &Core{
		cfg: cfg, durable: cfg.State, up: map[ids.NodeID]bool{cfg.Self.Node: true},
		states: map[ids.NodeID]state{}, installed: map[ids.NodeID]message{},
	}
	if c.durable.View.Nodes == nil {
		c.durable.View.Nodes = sortPeers(cfg.Nodes)
	}
	return c
}

func sortPeers(peers []Peer) []Peer {
	peers = slices.Clone(peers)
	slices.SortFunc(peers, func(a, b Peer) int { return int(int64(a.Node) - int64(b.Node)) })
	return slices.CompactFunc(peers, func(a, b Peer) bool { return a.Node == b.Node })
}

// Start begins the first attempt to join a view. now is a reading of any monotonic clock.
func (c *Core) Start(now time.Duration) []Effect {
	c.now = now
	c.startedAt = now
	c.newAttempt()
	return c.takeEffects()
}

// Tick advances the clock passed to Start and handles timeouts. Call it several times a second.
func (c *Core) Tick(now time.Duration) []Effect {
	c.now = now
	c.proceed()
	return c.takeEffects()
}

// takeEffects handles the messages that this node sent to itself, then returns and clears the
// pending effects.
func (c *Core) takeEffects() []Effect {
	for len(c.inbox) > 0 {
		m := c.inbox[0]
		c.inbox = c.inbox[1:]
		c.handle(c.cfg.Self.Node, m)
	}
	out := c.effects
	c.effects = nil
	return out
}

func (c *Core) emit(e Effect) { c.effects = append(c.effects, e) }

func (c *Core) persist() { c.emit(Effect{Kind: Persist, State: c.durable}) }

// Active reports whether this node is in an installed, open view.
func (c *Core) Active() bool { return c.phase == active && c.opened }

// View returns the last installed view. Its ID is 0 if there is none.
func (c *Core) View() View { return c.durable.View }

// Waiting returns the configured nodes that are unreachable, or nil while this node is in a view.
func (c *Core) Waiting() []ids.NodeID {
	var out []ids.NodeID
	if c.phase != active {
		for _, p := range c.durable.View.Nodes {
			if !c.up[p.Node] {
				out = append(out, p.Node)
			}
		}
	}
	return out
}

// NodesWithLostState returns the connected nodes that have no view state although others do, which
// means that they lost their disks. It returns nil unless they are numerous enough to block the
// view change (V7).
func (c *Core) NodesWithLostState() []ids.NodeID {
	nodes := c.durable.View.Nodes
	stateless := []ids.NodeID(nil)
	withState := 0
	for _, p := range nodes {
		switch s, ok := c.states[p.Node]; {
		case !ok || !c.up[p.Node]:
		case s.Installed > 0:
			withState++
		default:
			stateless = append(stateless, p.Node)
		}
	}
	if c.phase == active || withState == 0 || len(stateless) < c.durable.View.Quorum() {
		return nil
	}
	return stateless
}

// Connected returns the sorted IDs of this node and all peers that it has a link to.
func (c *Core) Connected() []ids.NodeID {
	var out []ids.NodeID
	// In any order: the result is sorted below.
	for n, up := range c.up {
		if up {
			out = append(out, n)
		}
	}
	slices.Sort(out)
	return out
}

// Incarnation returns the incarnation in the last state received from a connected node, or 0 if
// there is none.
func (c *Core) Incarnation(node ids.NodeID) uint32 { return c.states[node].Member.Incarnation }

// LatestView returns the highest number of a view that this node or a connected one has installed.
func (c *Core) LatestView() ids.ViewID {
	latest := c.durable.View.ID
	// In any order: the result is a maximum.
	for _, s := range c.states {
		latest = max(latest, s.Installed)
	}
	return latest
}

// Number returns the number of the ballot that this node follows, and whether its log is complete
// for that ballot. Only a complete log may serve a peer's Fetch.
func (c *Core) Number() (number uint64, complete bool) {
	return c.ballot.Number(), c.phase >= ready
}

// PeerUp records that a link to peer was established.
func (c *Core) PeerUp(peer ids.NodeID) []Effect { return c.link(peer, true) }

// PeerDown records that the link to peer failed, or was closed because peer is suspected or
// shutting down. It is idempotent.
func (c *Core) PeerDown(peer ids.NodeID) []Effect { return c.link(peer, false) }

func (c *Core) link(peer ids.NodeID, up bool) []Effect {
	if peer == c.cfg.Self.Node || !up && !c.up[peer] {
		return nil
	}
	c.up[peer] = up
	delete(c.states, peer)
	delete(c.installed, peer)
	if c.source == peer {
		c.source = 0
	}
	switch {
	case c.phase == active && c.durable.View.Rank(peer) >= 0:
		c.wedge()
	case c.phase == active:
		c.broadcastState() // let the non-member know that a view is active
	default:
		c.newAttempt()
	}
	return c.takeEffects()
}

// wedge leaves the active view (V2). The caller responds to the effect by calling Wedged.
func (c *Core) wedge() {
	if c.phase == active {
		c.phase = seeking
		c.opened = false
		c.emit(Effect{Kind: Wedge})
	}
}

// Wedged completes a Wedge effect. rings describes the final state of the view's rings.
// Wedged panics if the node is in a view or follows a ballot.
func (c *Core) Wedged(rings Rings) []Effect {
	if c.phase != seeking {
		panic(fmt.Sprintf("views: V2: wedged in phase %d", c.phase))
	}
	c.survivor = true
	c.rings = rings
	c.newAttempt()
	return c.takeEffects()
}

// Break ends the active view because of a locally detected fault. The other members wedge when they
// learn of it.
func (c *Core) Break() []Effect {
	c.wedge()
	return c.takeEffects()
}

// Change starts a view change that replaces the configuration with nodes. A competing change or a
// failure may preempt it, so the caller must check the next view. It does nothing unless this node
// is in a view.
func (c *Core) Change(nodes []Peer) []Effect {
	if c.phase == active {
		c.change = sortPeers(nodes)
		c.wedge()
	}
	return c.takeEffects()
}

// SetEvicted starts or ends self-eviction, for example while the disk is full. An evicted node
// leaves the view and advertises no links, so its peers continue without it. Once the eviction
// ends, it catches up and rejoins.
func (c *Core) SetEvicted(evicted bool) []Effect {
	c.evicted = evicted
	if c.phase == active {
		c.wedge()
	} else {
		c.source = 0
		c.newAttempt()
	}
	return c.takeEffects()
}

// CaughtUp completes a CatchUp effect: the local log has reached a recent end of the source's log.
func (c *Core) CaughtUp() []Effect {
	if c.phase != active && c.source != 0 {
		c.caughtUpAt = c.now
		c.caughtUpView = c.sourceView
		c.broadcastState()
	}
	return c.takeEffects()
}

// newAttempt abandons any ballot that this node leads or follows, and broadcasts its state.
func (c *Core) newAttempt() {
	c.attempt++
	c.phase = seeking
	c.ballot = Ballot{}
	c.opened = false
	c.lead.reset()
	c.broadcastState()
	c.proceed()
}

// broadcastState sends this node's state to all connected nodes.
func (c *Core) broadcastState() {
	s := state{
		Member: c.cfg.Self, Attempt: c.attempt, Installed: c.durable.View.ID, Active: c.phase == active,
		Survivor: c.survivor, CaughtUpView: c.caughtUpView, Round: c.durable.Promised.Round, Links: c.Connected(),
		Nodes: c.durable.View.Nodes,
	}
	if c.evicted {
		s.Links = nil
	}
	c.states[c.cfg.Self.Node] = s
	c.broadcast(message{Kind: stateMsg, State: s})
}

func (c *Core) broadcast(m message) {
	encoded := m.encode()
	for _, n := range c.Connected() {
		if n == c.cfg.Self.Node {
			c.send(n, m)
		} else {
			c.emit(Effect{Kind: Send, To: n, Message: encoded})
		}
	}
}

func (c *Core) send(to ids.NodeID, m message) {
	if to == c.cfg.Self.Node {
		c.inbox = append(c.inbox, m)
	} else if c.up[to] {
		c.emit(Effect{Kind: Send, To: to, Message: m.encode()})
	}
}

// Message handles an encoded message from a peer. It returns errs.Corrupt if the message is
// malformed or names a different sender.
func (c *Core) Message(from ids.NodeID, b []byte) ([]Effect, error) {
	m, err := decodeMessage(b)
	if err != nil {
		return nil, err
	}
	if m.Kind == stateMsg && m.State.Member.Node != from || m.Kind == promiseMsg && m.Report.Member.Node != from {
		return nil, errs.New(errs.Corrupt, "view message from node %d names a different sender", from)
	}
	if !c.up[from] {
		return nil, nil // late message from a closed link
	}
	c.handle(from, m)
	return c.takeEffects(), nil
}

func (c *Core) handle(from ids.NodeID, m message) {
	switch m.Kind {
	case stateMsg:
		if from != c.cfg.Self.Node {
			c.onState(from, m.State)
		}
	case prepareMsg:
		c.onPrepare(from, m.Ballot)
	case proposeMsg:
		c.onPropose(m.Proposal)
	case decidedMsg:
		c.onDecided(m)
	case commitMsg:
		if c.phase == ready && m.Ballot == c.ballot && len(m.Attempts) == len(c.durable.Accepted.View.Members) &&
			c.durable.Accepted.View.Rank(c.cfg.Self.Node) >= 0 { // if as an old incarnation, the view soon ends
			c.install(&m)
		}
	case promiseMsg, acceptedMsg, readyMsg:
		c.onReply(from, m)
	case installedMsg:
		c.installed[from] = m
		c.maybeOpen()
	}
}

// onState records a peer's state and reacts to it.
func (c *Core) onState(from ids.NodeID, s state) {
	c.states[from] = s
	if s.Installed > max(c.configView, c.durable.View.ID) {
		c.configView = s.Installed
		c.emit(Effect{Kind: ConfigChanged, View: View{ID: s.Installed, Nodes: s.Nodes}})
	}
	if c.phase != active {
		c.proceed()
		return
	}
	if rank := c.durable.View.Rank(from); rank >= 0 && c.hasLeft(rank, &s) {
		c.wedge()
		return
	}
	c.maybeAdmit()
}

// hasLeft reports whether s shows that the member at rank has left the installed view, or gave up
// before installing it.
func (c *Core) hasLeft(rank ids.Rank, s *state) bool {
	return s.Member != c.durable.View.Members[rank] || !s.Active && s.Attempt > c.joinAttempts[rank]
}

// maybeAdmit ends the view if this node has rank 0 and a configured non-member is ready to join. It
// must be called whenever the result of ReadyToJoin may have changed.
func (c *Core) maybeAdmit() {
	view := &c.durable.View
	if view.Members[0].Node != c.cfg.Self.Node {
		return
	}
	for _, p := range view.Nodes {
		if view.Rank(p.Node) < 0 && c.ReadyToJoin(p.Node) {
			c.wedge()
			return
		}
	}
}

// ReadyToJoin reports whether a non-member has caught up with the open view and is connected to all
// of its members, so that a view change would admit it.
func (c *Core) ReadyToJoin(node ids.NodeID) bool {
	view := &c.durable.View
	s, known := c.states[node]
	if !c.Active() || !known || s.Active || s.CaughtUpView != view.ID {
		return false
	}
	return !slices.ContainsFunc(view.Members, func(m Member) bool {
		peer, ok := c.states[m.Node]
		return !ok || !peer.linked(node) || !s.linked(m.Node)
	})
}
