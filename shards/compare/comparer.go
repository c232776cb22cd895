package compare

import (
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/loop"
	"dfs/shards/internal/wire"
	"dfs/shards/statemachine"
)

const (
	// A round compares the states at a time that lies ahead, so that the request arrives before any
	// member has passed it. The lead doubles after each round that came too late for some member.
	minLead = 50 * time.Millisecond
	maxLead = 5 * time.Second

	compareDuty  = 200             // background rounds are at least this many times as far apart as they are long
	recheckAfter = 2 * time.Second // until a member that differed is compared again
)

// Config is what a Comparer needs from its engine. It calls the functions on the event loop.
type Config struct {
	Machine  statemachine.Machine
	Index    *index.Index
	Every    time.Duration // the shortest interval between background rounds
	Replayed bool          // the index was built from the whole log when the replica started

	Physical  func() hlc.Timestamp
	Applied   func() logmeta.Prefix // the part of the log that the index reflects
	Open      func() bool           // the installed view is open
	Idle      func() bool           // all acknowledged operations are applied
	CanReplay func() bool           // the log still has every operation
}

// A Comparer takes part in the comparisons of one replica. Any goroutine may call Compare and
// CompareAsync. The other methods belong to the event loop.
type Comparer struct {
	cfg     Config
	loop    *loop.Loop
	machine statemachine.Movable // nil disables the comparer

	view    ids.ViewID   // the installed view
	members []ids.NodeID // its members, ascending; nil before the first view

	round   *round         // the latest one, unless it is over
	latest  hlc.Timestamp  // of the latest round in this view
	hashers []*stateHasher // those with an open snapshot
	lead    time.Duration
	ended   time.Duration // when the last round ended, by the monotonic clock
	took    time.Duration // how long this node hashed in it
	waiters []func(Result)

	mismatches map[ids.NodeID]Mismatch
	// replayed means that the state was built from the whole log when this replica started, and has
	// not agreed with a majority since. Another replay would then yield nothing new.
	replayed bool
}

// A round is one attempt to compare the members of a view.
type round struct {
	wire.Compare
	members  []ids.NodeID
	deadline time.Duration // when to take the snapshot if no operation after At has come
	taken    bool          // the snapshot
	digests  map[ids.NodeID]wire.Digest
}

// New returns a comparer that is in no view yet.
func New(l *loop.Loop, cfg Config) *Comparer {
	machine, _ := cfg.Machine.(statemachine.Movable)
	return &Comparer{
		cfg: cfg, loop: l, machine: machine, lead: minLead, ended: l.Monotonic(),
		mismatches: map[ids.NodeID]Mismatch{}, replayed: cfg.Replayed,
	}
}

// now returns the hybrid clock, which no applied operation is ahead of.
func (c *Comparer) now() hlc.Timestamp { return max(c.cfg.Physical(), c.cfg.Applied().Time) }

// Tick starts a round that is due, and takes the snapshot of a group that is idle.
func (c *Comparer) Tick() {
	switch r := c.round; {
	case c.machine == nil || !c.cfg.Open():
	case r == nil && c.due():
		m := wire.Compare{View: c.view, At: max(c.now()+hlc.Timestamp(c.lead), c.latest+1), Suspects: c.suspects()}
		c.Join(m)
		c.sendToMembers(m)
	case r != nil && !r.taken && c.loop.Monotonic() >= r.deadline && c.cfg.Idle():
		c.takeSnapshot(r)
	}
}

func (c *Comparer) due() bool {
	idle := c.loop.Monotonic() - c.ended
	suspected := slices.ContainsFunc(c.suspects(), c.isMember)
	return len(c.waiters) > 0 || suspected && idle >= max(recheckAfter, 10*c.took) ||
		c.members[0] == c.loop.Self && len(c.members) > 1 && idle >= max(c.cfg.Every, compareDuty*c.took)
}

// suspects returns the nodes that differed when they were last compared.
func (c *Comparer) suspects() (nodes []ids.NodeID) {
	for _, m := range c.Mismatches() {
		if !m.Resolved {
			nodes = append(nodes, m.Node)
		}
	}
	return nodes
}

// InDoubt reports whether this replica differed when it was last compared.
func (c *Comparer) InDoubt() bool { return slices.Contains(c.suspects(), c.loop.Self) }

// Mismatches returns the mismatches of the configured nodes, by ascending node ID.
func (c *Comparer) Mismatches() (all []Mismatch) {
	if len(c.mismatches) == 0 {
		return nil
	}
	for _, n := range c.loop.Nodes() {
		if m, ok := c.mismatches[n]; ok {
			all = append(all, m)
		}
	}
	return all
}

func (c *Comparer) sendToMembers(m wire.Message) {
	for _, n := range c.round.members {
		if n != c.loop.Self {
			c.loop.Send(n, m)
		}
	}
}

// Join takes part in a round, and reports whether that is the current one. If two members start
// rounds at once, the one with the later timestamp replaces the other.
func (c *Comparer) Join(m wire.Compare) bool {
	if c.machine == nil || c.members == nil || m.View != c.view {
		return false
	}
	if m.At > c.latest {
		c.latest = m.At
		wait := min(max(0, time.Duration(m.At-c.now())), maxLead) + multicast.MaxDeliveryDelay
		c.round = &round{
			Compare: m, members: slices.Clone(c.members), deadline: c.loop.Monotonic() + wait,
			digests: map[ids.NodeID]wire.Digest{},
		}
		for _, n := range m.Suspects { // a replica that was rebuilt has forgotten why
			if _, known := c.mismatches[n]; !known {
				c.mismatches[n] = Mismatch{Node: n, At: m.At}
			}
		}
	}
	return c.round != nil && m.At == c.round.At
}

// OnViewInstalled abandons the round of the last view. Its waiters get the result of a new one.
func (c *Comparer) OnViewInstalled(view ids.ViewID, members []ids.NodeID) {
	c.view = view
	c.members = members
	c.round = nil
	c.latest = 0
}

func (c *Comparer) isMember(n ids.NodeID) bool { return slices.Contains(c.members, n) }

// BeforeApplying returns how many of ds, which must not be empty, may be applied as one batch. It
// takes the snapshot when the first of them is past the time of the round.
func (c *Comparer) BeforeApplying(ds []multicast.Delivery) int {
	r := c.round
	if r == nil || r.taken {
		return len(ds)
	}
	later := slices.IndexFunc(ds, func(d multicast.Delivery) bool { return d.Record.Timestamp() > r.At })
	if later == 0 {
		c.takeSnapshot(r)
	}
	if later <= 0 {
		return len(ds)
	}
	return later
}

func (c *Comparer) takeSnapshot(r *round) {
	r.taken = true
	h := newStateHasher(c.machine, c.cfg.Index)
	began := c.loop.Monotonic()
	c.hashers = append(c.hashers, h)
	applied := c.cfg.Applied()
	digest := wire.Digest{Compare: r.Compare, Version: applied.Version, Log: applied.Hash}
	var work func()
	work = func() {
		more := h.step()
		c.loop.Post(func() {
			if more && c.round == r {
				c.loop.Work(work)
				return
			}
			c.hashers = slices.DeleteFunc(c.hashers, func(other *stateHasher) bool { return other == h })
			if err := h.snapshot.Close(); err != nil {
				c.loop.Fail(errs.Wrap(errs.KindOf(err), err, "computing the digest of the state"))
			} else if c.round == r {
				digest.State = h.hash.Sum64()
				c.took = c.loop.Monotonic() - began
				c.sendToMembers(digest)
				c.collect(c.loop.Self, digest)
			}
		})
	}
	c.loop.Work(work)
}

// Close releases the snapshots. Background work must have stopped.
func (c *Comparer) Close() {
	for _, h := range c.hashers {
		_ = h.snapshot.Close() // the index keeps the error
	}
	c.hashers = nil
}

// OnDigest records a member's digest, which may arrive before the announcement of its round.
func (c *Comparer) OnDigest(from ids.NodeID, m wire.Digest) {
	if c.Join(m.Compare) && c.isMember(from) {
		c.collect(from, m)
	}
}

// collect records a member's digest, and ends the round with the last one.
func (c *Comparer) collect(from ids.NodeID, m wire.Digest) {
	r := c.round
	r.digests[from] = m
	if len(r.digests) < len(r.members) {
		return
	}
	c.round = nil
	digests := slices.Collect(maps.Values(r.digests))
	if slices.ContainsFunc(digests, func(d wire.Digest) bool { return d.Version != m.Version }) {
		c.lead = min(2*c.lead, maxLead)
		return
	}
	c.lead = max(c.lead/2, minLead)
	c.ended = c.loop.Monotonic()
	result := Result{Version: m.Version, Members: r.members, Differing: r.differing()}
	for _, n := range r.members {
		if slices.Contains(result.Differing, n) {
			c.mismatches[n] = Mismatch{Node: n, At: r.At}
		} else if m, ok := c.mismatches[n]; ok {
			m.Resolved = true
			c.mismatches[n] = m
		}
	}
	for _, done := range c.waiters {
		done(result)
	}
	c.waiters = nil
	c.act(result)
}

// differing returns the members whose digest is not that of a majority.
func (r *round) differing() (nodes []ids.NodeID) {
	votes := map[[2]uint64]int{}
	for _, d := range r.digests {
		votes[[2]uint64{d.Log, d.State}]++
	}
	for _, n := range r.members {
		if d := r.digests[n]; 2*votes[[2]uint64{d.Log, d.State}] <= len(r.members) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// act stops this replica if it differs. Without a majority, the log decides who is right: each
// member replays it. A member whose log does not go back far enough keeps its state, which could be
// the last good one.
func (c *Comparer) act(result Result) {
	if len(result.Differing) > 0 {
		c.loop.Logger.Error("the states of the replicas differ",
			"version", result.Version, "differing", result.Differing)
	}
	if !slices.Contains(result.Differing, c.loop.Self) {
		c.replayed = false
		return
	}
	if undecided := len(result.Differing) == len(result.Members); undecided && (c.replayed || !c.cfg.CanReplay()) {
		return
	}
	peers := slices.DeleteFunc(slices.Clone(result.Members), func(n ids.NodeID) bool { return n == c.loop.Self })
	err := &StateError{Version: result.Version, Peers: peers, Replayed: c.replayed}
	c.loop.Fabric.Flush() // the peers need this node's digest to name it
	c.cfg.Index.Condemn(err)
	c.loop.Fail(err)
}

// Compare has the members of the view compare their logs and their current states, or joins a
// comparison that is in progress. Every member scans its index for that. Compare waits for an open
// view. It fails with errs.Interrupted if ctx ends first, with errs.Unavailable if the node stops, and
// with errs.NotSupported unless the machine is a statemachine.Movable.
func (c *Comparer) Compare(ctx context.Context) (Result, error) {
	if c.machine == nil {
		return Result{}, errs.New(errs.NotSupported, "the states of this machine cannot be compared")
	}
	result := make(chan Result, 1)
	c.CompareAsync(func(r Result) { result <- r })
	select {
	case r := <-result:
		return r, nil
	case <-ctx.Done():
		return Result{}, errs.Wrap(errs.Interrupted, ctx.Err(), "comparing the replicas")
	case <-c.loop.Closed():
		if len(result) > 0 { // the result has stopped this replica
			return <-result, nil
		}
		return Result{}, c.loop.StoppedError()
	}
}

// CompareAsync is the non-blocking form of Compare. done runs on the event loop, unless the node
// stops first.
func (c *Comparer) CompareAsync(done func(Result)) {
	c.loop.Post(func() {
		c.waiters = append(c.waiters, done)
		c.Tick()
	})
}
