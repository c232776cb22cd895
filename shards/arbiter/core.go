package arbiter

import (
	"slices"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/views"
)

// Phase is the state of an engine's view.
type Phase int

// A view goes through these phases in order.
const (
	Changing    Phase = iota // the engine has no view that all members have installed
	Unconfirmed              // the view waits for its registration
	Confirmed                // the view is open, or opens once old leases have expired
	Ending                   // the view has wedged, and its trim waits for its registration
)

// Standing is what a running engine reports about itself.
type Standing struct {
	View     views.View // the last installed view; its ID is 0 if there is none
	Phase    Phase
	Trim     *views.Trim // the end of View, while Phase is Ending
	Quorate  bool        // a quorum of the configured nodes is connected
	Survivor bool        // the engine has been in a view since it started
	Intact   bool        // the replica has all data of View, and is able to work
	Last     ids.Version // the log has all data up to here; 0 if it is empty or was lost
}

// Input is the state of the registry and of the local replica.
type Input struct {
	Now time.Duration // any monotonic clock

	// Known means that the next four fields come from a linearizable, durable read of the registry,
	// which is not older than that of an earlier Step.
	Known  bool
	Fresh  bool // that read began after the last action other than Refresh
	Record Record
	Wanted []ids.NodeID // ascending
	Gone   bool         // the group has been deleted

	Epoch    uint32       // of the local replica; 0 if there is none
	Formed   bool         // the local view state has a view
	Damaged  bool         // the engine has stopped because the log is corrupt or has diverged
	Lost     []ids.NodeID // nodes that the operator has declared lost for good
	Standing *Standing    // nil unless the engine is running

	// RolledBack says that the replica is an old copy. Its log counts as lost until the operator accepts it.
	RolledBack bool
	// LacksLandmark says that the log of the running engine lacks Record.Landmark.
	LacksLandmark bool
	// Replacing is Place.Replacing: the node's original replica, on another disk, may have more data.
	Replacing bool
}

// Kind identifies an action.
type Kind int

// The kinds of actions. After any but Wait, the caller calls Step again.
const (
	// Wait until the input changes, or at most Poll unless the view is confirmed.
	Wait Kind = iota
	// Refresh reads the registry.
	Refresh
	// Put replaces Input.Record with Action.Record, unless the registry no longer has the former.
	Put
	// Adopt creates the replica if necessary, replaces its view state with Record.Adopt, and then
	// sets its epoch to that of Record.
	Adopt
	// Start starts an engine with a new incarnation, on the channel of the replica's epoch.
	// Record.Nodes is its initial configuration, and Join its Config.Join.
	Start
	// Confirm passes Record.View to the engine's Confirm.
	Confirm
	// ConfirmTrim passes the ID of Standing.View to the engine's ConfirmTrim.
	ConfirmTrim
	// Stop stops the engine.
	Stop
	// Salvage passes Record.Trim to the engine's Salvage, which stops it.
	Salvage
	// Rebuild sets the log and the index aside, and marks the log as lost.
	Rebuild
	// Delete removes the replica.
	Delete
	// Distrust stops the engine, and marks the replica as an old copy; see Input.RolledBack.
	Distrust
)

// An Action is work for the caller.
type Action struct {
	Kind   Kind
	Record Record
	Join   bool
}

// Poll is how often Step must be called while the local replica has no confirmed view.
const Poll = 50 * time.Millisecond

// How long a replica goes without a view before it takes over. Safety does not depend on these. A
// survivor goes first, because it can deliver what is in its rings.
const (
	survivorTimeout = 500 * time.Millisecond // without a quorum of links
	startTimeout    = 2 * time.Second        // the same for an engine that has just started
	stuckTimeout    = 10 * time.Second       // with a quorum of links
	offerTimeout    = 3 * time.Second        // for the offers of other out-of-date replicas
)

// Core is the state machine for one group on one node.
type Core struct {
	Self ids.NodeID

	stalled, isolated, unconfirmed, offered stopwatch
}

// A stopwatch measures for how long a condition has held.
type stopwatch struct {
	running        bool
	since, elapsed time.Duration
}

func (s *stopwatch) observe(condition bool, now time.Duration) {
	if !condition || !s.running {
		s.since = now
	}
	s.running = condition
	s.elapsed = now - s.since
}

// Step returns the next action.
func (c *Core) Step(in Input) Action {
	s := in.Standing
	changing := in.Known && s != nil && s.Phase == Changing
	c.stalled.observe(changing, in.Now)
	c.isolated.observe(changing && !s.Quorate, in.Now)
	c.unconfirmed.observe(s != nil && s.Phase == Unconfirmed, in.Now)
	_, offered := in.Record.Offers[c.Self]
	c.offered.observe(changing && offered, in.Now)

	r := in.Record
	wanted := slices.Contains(in.Wanted, c.Self)
	switch {
	case !in.Known || r.Epoch < in.Epoch && !in.Gone:
		return c.withoutRecord(in)
	case in.Gone || !wanted && !slices.Contains(r.Holders(), c.Self):
		return c.retire(in)
	case r.View == 0 && wanted && c.mustFound(in):
		return in.ifFresh(Action{Kind: Put, Record: Record{Epoch: r.Epoch + 1, Nodes: in.Wanted}})
	case r.Epoch > in.Epoch && s == nil:
		return Action{Kind: Adopt, Record: r}
	case r.Epoch > in.Epoch && r.heldBy(c.Self) && !r.Stale:
		return Action{Kind: Salvage, Record: r}
	case r.Epoch > in.Epoch:
		return Action{Kind: Stop}
	case s != nil:
		return c.supervise(in)
	case !in.Damaged:
		return Action{Kind: Start, Record: r, Join: r.View > 0 || !slices.Contains(r.Nodes, c.Self)} // AR4
	case !slices.Contains(r.Members, c.Self):
		return in.ifFresh(Action{Kind: Rebuild}) // AR5
	}
	return Action{}
}

// ifFresh returns a, or Refresh if the registry must be read first.
func (in *Input) ifFresh(a Action) Action {
	if !in.Fresh {
		return Action{Kind: Refresh}
	}
	return a
}

// withoutRecord runs an existing replica while the registry is unavailable, or has lost the
// replica's epoch in a forced recovery of the root group. It then restores the record.
func (c *Core) withoutRecord(in Input) Action {
	switch s := in.Standing; {
	case s == nil && in.Formed && !in.Damaged:
		return Action{Kind: Start, Join: true}
	case s != nil && in.Known && s.View.ID > 0:
		return Action{Kind: Put, Record: Record{Epoch: in.Epoch}.withView(&s.View)}
	}
	return Action{}
}

// retire removes a replica that is no longer needed (AR5).
func (c *Core) retire(in Input) Action {
	switch {
	case in.Standing != nil:
		return Action{Kind: Stop}
	case !in.Gone && in.Record.View > 0 && in.MembersLost(): // this may be the last copy
	default:
		return in.ifFresh(Action{Kind: Delete})
	}
	return Action{}
}

// mustFound reports whether a group that has not formed needs a new attempt. The first view needs
// all founders, with the view state that they had when the attempt began.
func (c *Core) mustFound(in Input) bool {
	return !slices.Equal(in.Record.Nodes, in.Wanted) ||
		in.Epoch == in.Record.Epoch && c.stalled.elapsed >= stuckTimeout && in.Standing.View.ID > 0
}

// supervise registers the views and trims of a running engine of the current epoch, or takes over.
func (c *Core) supervise(in Input) Action {
	s := in.Standing
	r := in.Record
	switch {
	case s.Intact && in.LacksLandmark && in.IsMember(c.Self): // AR9
		return Action{Kind: Distrust}
	case r.View == 0 && s.Last > 0 && s.Phase != Confirmed: // AR4
		return c.continueUnregistered(in)
	case s.Phase == Unconfirmed && s.View.ID == r.View && slices.Equal(r.withView(&s.View).Members, r.Members):
		return Action{Kind: Confirm, Record: r}
	case s.Phase == Unconfirmed && s.View.ID > r.View:
		if c.unconfirmed.elapsed >= 2*Poll*time.Duration(s.View.Rank(c.Self)) { // one member is enough
			return Action{Kind: Put, Record: r.withView(&s.View)}
		}
	case s.Phase == Ending && r.ended(s.View.ID):
		return Action{Kind: ConfirmTrim}
	case s.Phase == Ending:
		next := r.withView(&s.View)
		next.Trim = s.Trim
		return Action{Kind: Put, Record: next}
	case s.Phase == Confirmed && len(r.Former) > 0 && in.restored():
		r.Former = nil
		return Action{Kind: Put, Record: r}
	case s.Phase != Changing || r.View == 0:
	case in.MembersLost():
		return c.continueStale(in)
	case c.timedOut(s) && c.mayTakeOver(in):
		return c.takeOver(in)
	case c.timedOut(s) && s.View.ID == 0 && slices.Contains(r.Members, c.Self):
		return c.continueFromLogs(in)
	}
	return Action{}
}

// continueUnregistered is for a replica that has a log, although its group has no registered view. A forced recovery
// has turned the registry back, and the replica's disk did not work then (AR10). A first view would give its
// operations lower versions than the log has. So the replica takes over, as one that is out of date.
func (c *Core) continueUnregistered(in Input) Action {
	self := []ids.NodeID{c.Self}
	r := Record{
		Epoch: in.Record.Epoch + 1, View: in.Standing.Last.View(), Members: self, Nodes: self,
		Stale: true, Former: without(in.Record.Nodes, c.Self),
	}
	return in.ifFresh(Action{Kind: Put, Record: r})
}

// restored reports whether all wanted nodes are members of the registered view, and have its data.
func (in *Input) restored() bool {
	v := &in.Standing.View
	return v.ID == in.Record.View && len(without(in.Wanted, in.Record.Members...)) == 0
}

// takeOver starts an epoch that names this node alone.
//
// The log may have records of a view that neither the replica nor the registry knows: the replica was catching up
// with that view, a forced recovery has turned the registry back, and the replica's disk did not work then
// (AR10). The epoch must not use that view's number again.
func (c *Core) takeOver(in Input) Action {
	s := in.Standing
	r := in.Record
	self := []ids.NodeID{c.Self}
	view := max(s.View.ID, r.View, s.Last.View())
	next := Record{
		Epoch: r.Epoch + 1, View: view, Members: self, Nodes: self,
		Stale: s.View.ID < view, Former: without(r.Holders(), c.Self),
	}
	if s.View.ID == r.View && !next.Stale {
		next.Trim = r.Trim // other replicas may have logged it
	}
	return in.ifFresh(Action{Kind: Put, Record: next})
}

// continueStale lets the freshest of the out-of-date replicas that are running take over. Each
// enters its last version into the record, and waits a while for the others to do so.
func (c *Core) continueStale(in Input) Action {
	s := in.Standing
	r := in.Record
	rivals := without(r.Holders(), append([]ids.NodeID{c.Self}, in.Lost...)...)
	usable := s.Intact || s.View.ID == 0 && s.Last > 0 // a new epoch has taken only the view state
	switch last, offered := r.Offers[c.Self]; {
	case !slices.Contains(r.Holders(), c.Self): // the planner may have given up the group
		return Action{}
	case in.Replacing: // the node goes back to the original, unless the operator gives up its disk
		return Action{}
	case !usable && s.Last == 0 && !in.RolledBack && c.timedOut(s): // it withdraws, so that the planner gives up
		r.Nodes = without(r.Nodes, c.Self)
		r.Former = without(r.Former, c.Self)
		return Action{Kind: Put, Record: r}
	case !usable:
		return Action{}
	case len(rivals) > 0 && (!offered || last != s.Last):
		return Action{Kind: Put, Record: r.withOffer(c.Self, s.Last)}
	}
	var patience time.Duration
	for _, n := range rivals {
		if last, offered := r.Offers[n]; !offered {
			patience = max(patience, offerTimeout)
		} else if last > s.Last || last == s.Last && n < c.Self {
			patience += 2 * stuckTimeout // it may have stopped since
		}
	}
	if c.timedOut(s) && c.offered.elapsed >= patience {
		return c.takeOver(in)
	}
	return Action{}
}

// continueFromLogs is for a member that has lost its view state. If all members have, none knows the
// view, so they can form no other. Each then enters its last version into the record, and the one with
// the longest log takes over. That log has everything that the group has persisted or any member has logged.
func (c *Core) continueFromLogs(in Input) Action {
	s := in.Standing
	r := in.Record
	if s.Last == 0 && len(r.Offers) == 0 { // it has lost its log too, and nobody waits for it to say so
		return Action{}
	}
	if last, offered := r.Offers[c.Self]; !offered || last != s.Last {
		return Action{Kind: Put, Record: r.withOffer(c.Self, s.Last)}
	}
	for _, n := range without(r.Members, in.Lost...) {
		if last, offered := r.Offers[n]; !offered || s.Last == 0 || last > s.Last || last == s.Last && n < c.Self {
			return Action{}
		}
	}
	return c.takeOver(in)
}

func (c *Core) timedOut(s *Standing) bool {
	return c.stalled.elapsed >= stuckTimeout || c.isolated.elapsed >= startTimeout ||
		s.Survivor && c.isolated.elapsed >= survivorTimeout
}

// mayTakeOver implements AR2 for a replica that is up to date.
func (c *Core) mayTakeOver(in Input) bool {
	s := in.Standing
	r := in.Record
	upToDate := slices.Contains(r.Members, c.Self) && s.View.ID >= r.View
	return upToDate && s.Intact && len(s.View.Nodes) > 1
}

// MembersLost reports whether the operator has given up all current members of the registered view.
func (in *Input) MembersLost() bool {
	return len(without(in.Record.Members, in.Lost...)) == 0
}

// IsMember reports whether a node is a member of the registered view.
func (in *Input) IsMember(node ids.NodeID) bool { return slices.Contains(in.Record.Members, node) }
