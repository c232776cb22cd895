package shards

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/shards/internal/wire"
	"dfs/shards/statemachine"
)

const (
	// A round compares the states at a time that lies ahead, so that the request arrives before any
	// member has passed it. The lead doubles after each round that came too late for some member.
	minCompareLead = 50 * time.Millisecond
	maxCompareLead = 5 * time.Second

	compareDuty  = 200             // background rounds are at least this many times as far apart as they are long
	recheckAfter = 2 * time.Second // until a member that differed is compared again
)

// A Comparison is the result of comparing the members of a view.
type Comparison struct {
	Version ids.Version  // the last operation of the states that were compared
	Members []ids.NodeID // ascending
	// Differing lists the members whose log or state is not that of a majority. Without a majority,
	// it lists all of them.
	Differing []ids.NodeID
}

// A Mismatch records that the state of a replica has differed from that of its peers.
type Mismatch struct {
	Node     ids.NodeID
	At       hlc.Timestamp // when it was last seen to differ
	Resolved bool          // it has agreed with a majority since
}

// StateError stops a replica whose state differs from that of its peers (G19). The index reports it
// too. The owner must discard the index and its checkpoints, which may have the same fault, and start
// the replica again.
type StateError struct {
	Version ids.Version
	Peers   []ids.NodeID
	// Replayed means that the state came from a replay of the whole log, so that another replay would
	// not help. The owner must then replace the log too.
	Replayed bool
}

// Error names the version and the peers.
func (e *StateError) Error() string {
	return fmt.Sprintf("at version %v, the state of this replica differs from that of %s", e.Version, ids.Names(e.Peers))
}

// Unwrap returns errs.Corrupt.
func (e *StateError) Unwrap() error { return errs.Corrupt }

// Compare has the members of the view compare their logs and their current states, or joins a
// comparison that is in progress. Every member scans its index for that. Compare waits for an open
// view. It fails with errs.Interrupted if ctx ends first, with errs.Unavailable if the node stops, and
// with errs.NotSupported unless the machine is a statemachine.Movable.
func (n *Node) Compare(ctx context.Context) (Comparison, error) {
	if n.comparer.machine == nil {
		return Comparison{}, errs.New(errs.NotSupported, "the states of this machine cannot be compared")
	}
	result := make(chan Comparison, 1)
	n.CompareAsync(func(c Comparison) { result <- c })
	select {
	case c := <-result:
		return c, nil
	case <-ctx.Done():
		return Comparison{}, errs.Wrap(errs.Interrupted, ctx.Err(), "comparing the replicas")
	case <-n.stopped:
		if len(result) > 0 { // the result has stopped this replica
			return <-result, nil
		}
		return Comparison{}, n.stoppedError()
	}
}

// CompareAsync is the non-blocking form of Compare. done runs on the event loop, unless the node
// stops first.
func (n *Node) CompareAsync(done func(Comparison)) {
	n.post(func() {
		n.comparer.waiters = append(n.comparer.waiters, done)
		n.comparer.tick(n.view)
	})
}

// comparer finds replicas whose state differs although their logs agree, as a faulty memory or a
// state machine that is not deterministic would cause.
//
// A member announces a timestamp. Each member takes a snapshot of its index before it applies the first
// later operation, or when the time has passed without one. It hashes the snapshot in the background
// and sends the digest to all members, so that each reaches the same verdict. A round in which the
// snapshots turn out to be of different versions proves nothing and is repeated. Rounds leave no
// trace in the log, and no operation waits for them.
type comparer struct {
	*env
	order   *order
	machine statemachine.Movable // nil disables the comparer

	round   *comparisonRound // the latest one, unless it is over
	latest  hlc.Timestamp    // of the latest round in this view
	hashers []*stateHasher   // those with an open snapshot
	lead    time.Duration
	ended   time.Duration // when the last round ended, by Config.Monotonic
	took    time.Duration // how long this node hashed in it
	waiters []func(Comparison)

	mismatches map[ids.NodeID]Mismatch
	// replayed means that the state was built from the whole log when this replica started, and has
	// not agreed with a majority since. Another replay would then yield nothing new.
	replayed bool
}

// A comparisonRound is one attempt to compare the members of a view.
type comparisonRound struct {
	wire.Compare
	members  []ids.NodeID
	deadline time.Duration // when to take the snapshot if no operation after At has come
	taken    bool          // the snapshot
	digests  map[ids.NodeID]wire.Digest
}

func newComparer(e *env, o *order) *comparer {
	machine, _ := e.cfg.Machine.(statemachine.Movable)
	return &comparer{
		env: e, order: o, machine: machine, lead: minCompareLead, ended: e.cfg.Monotonic(),
		mismatches: map[ids.NodeID]Mismatch{},
	}
}

// now returns the hybrid clock, which no applied operation is ahead of.
func (c *comparer) now() hlc.Timestamp { return max(c.cfg.Physical(), c.order.lastTime) }

// tick starts a round that is due, and takes the snapshot of a group that is idle.
func (c *comparer) tick(v *activeView) {
	switch r, o := c.round, c.order; {
	case c.machine == nil || !v.isOpen():
	case r == nil && c.due(v):
		m := wire.Compare{View: v.ID, At: max(c.now()+hlc.Timestamp(c.lead), c.latest+1), Suspects: c.suspects()}
		c.join(m, v)
		c.sendToMembers(m)
	case r != nil && !r.taken && c.cfg.Monotonic() >= r.deadline && o.applied.Load() >= o.acked.Load():
		c.takeSnapshot(r)
	}
}

func (c *comparer) due(v *activeView) bool {
	idle := c.cfg.Monotonic() - c.ended
	suspected := slices.ContainsFunc(c.suspects(), func(n ids.NodeID) bool { return v.Rank(n) >= 0 })
	return len(c.waiters) > 0 || suspected && idle >= max(recheckAfter, 10*c.took) ||
		v.rank == 0 && len(v.Members) > 1 && idle >= max(c.cfg.CompareEvery, compareDuty*c.took)
}

// suspects returns the nodes that differed when they were last compared.
func (c *comparer) suspects() (nodes []ids.NodeID) {
	for _, m := range c.status() {
		if !m.Resolved {
			nodes = append(nodes, m.Node)
		}
	}
	return nodes
}

// inDoubt reports whether this replica differed when it was last compared.
func (c *comparer) inDoubt() bool { return slices.Contains(c.suspects(), c.cfg.Self.Node) }

// status returns the mismatches of the configured nodes, by ascending node ID.
func (c *comparer) status() (all []Mismatch) {
	if len(c.mismatches) == 0 {
		return nil
	}
	for _, n := range c.configuredIDs() {
		if m, ok := c.mismatches[n]; ok {
			all = append(all, m)
		}
	}
	return all
}

func (c *comparer) sendToMembers(m wire.Message) {
	for _, n := range c.round.members {
		if n != c.cfg.Self.Node {
			c.send(n, m)
		}
	}
}

// join takes part in a round, and reports whether that is the current one. If two members start
// rounds at once, the one with the later timestamp replaces the other.
func (c *comparer) join(m wire.Compare, v *activeView) bool {
	if c.machine == nil || v == nil || m.View != v.ID {
		return false
	}
	if m.At > c.latest {
		c.latest = m.At
		wait := min(max(0, time.Duration(m.At-c.now())), maxCompareLead) + multicast.MaxDeliveryDelay
		c.round = &comparisonRound{
			Compare: m, members: v.memberIDs(), deadline: c.cfg.Monotonic() + wait, digests: map[ids.NodeID]wire.Digest{},
		}
		for _, n := range m.Suspects { // a replica that was rebuilt has forgotten why
			if _, known := c.mismatches[n]; !known {
				c.mismatches[n] = Mismatch{Node: n, At: m.At}
			}
		}
	}
	return c.round != nil && m.At == c.round.At
}

// onViewInstalled abandons the round of the last view. Its waiters get the result of a new one.
func (c *comparer) onViewInstalled() { c.round, c.latest = nil, 0 }

// beforeApplying returns how many of ds, which must not be empty, may be applied as one batch. It
// takes the snapshot when the first of them is past the time of the round.
func (c *comparer) beforeApplying(ds []multicast.Delivery) int {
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

func (c *comparer) takeSnapshot(r *comparisonRound) {
	r.taken = true
	h, began := newStateHasher(c.machine, c.cfg.Index), c.cfg.Monotonic()
	c.hashers = append(c.hashers, h)
	digest := wire.Digest{Compare: r.Compare, Version: c.order.last, Log: c.order.hash}
	var work func()
	work = func() {
		more := h.step()
		c.post(func() {
			if more && c.round == r {
				c.cfg.Work(work)
				return
			}
			c.hashers = remove(c.hashers, h)
			if err := h.snapshot.Close(); err != nil {
				c.fail(errs.Wrap(errs.KindOf(err), err, "computing the digest of the state"))
			} else if c.round == r {
				digest.State, c.took = h.hash.Sum64(), c.cfg.Monotonic()-began
				c.sendToMembers(digest)
				c.collect(c.cfg.Self.Node, digest)
			}
		})
	}
	c.cfg.Work(work)
}

// close releases the snapshots. Background work must have stopped.
func (c *comparer) close() {
	for _, h := range c.hashers {
		_ = h.snapshot.Close() // the index keeps the error
	}
	c.hashers = nil
}

func (c *comparer) onDigest(from ids.NodeID, m wire.Digest, v *activeView) {
	if c.join(m.Compare, v) && v.Rank(from) >= 0 {
		c.collect(from, m)
	}
}

// collect records a member's digest, and ends the round with the last one.
func (c *comparer) collect(from ids.NodeID, m wire.Digest) {
	r := c.round
	if r.digests[from] = m; len(r.digests) < len(r.members) {
		return
	}
	c.round = nil
	digests := slices.Collect(maps.Values(r.digests))
	if slices.ContainsFunc(digests, func(d wire.Digest) bool { return d.Version != m.Version }) {
		c.lead = min(2*c.lead, maxCompareLead)
		return
	}
	c.lead, c.ended = max(c.lead/2, minCompareLead), c.cfg.Monotonic()
	result := Comparison{Version: m.Version, Members: r.members, Differing: r.differing()}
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
func (r *comparisonRound) differing() (nodes []ids.NodeID) {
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
func (c *comparer) act(result Comparison) {
	if len(result.Differing) > 0 {
		c.logger.Error("the states of the replicas differ", "version", result.Version, "differing", result.Differing)
	}
	if !slices.Contains(result.Differing, c.cfg.Self.Node) {
		c.replayed = false
		return
	}
	_, horizon := c.cfg.Log.CompactionHorizon()
	if undecided := len(result.Differing) == len(result.Members); undecided && (c.replayed || horizon > 0) {
		return
	}
	peers := remove(slices.Clone(result.Members), c.cfg.Self.Node)
	err := &StateError{Version: result.Version, Peers: peers, Replayed: c.replayed}
	c.fab.Flush() // the peers need this node's digest to name it
	c.cfg.Index.Condemn(err)
	c.fail(err)
}
