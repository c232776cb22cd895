package groups

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/router"
)

// A snapshot is a state of the registry. The simulator models the registry as a linearizable and
// durable store that a node can use while it is in a view of the root group.
type snapshot struct {
	revision int
	layout   placement.Layout
	records  map[ids.Group]arbiter.Record
	fences   map[ids.NodeID]uint32
}

// replicas returns the wanted and the actual replicas of a group.
func (s *snapshot) replicas(id ids.Group) []ids.NodeID {
	g, _ := s.layout.Group(id)
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(g.Nodes, s.records[id].Nodes))))
}

// edit changes the registry, unless fn returns false.
func (c *cluster) edit(fn func(*snapshot) bool) {
	old := c.registry
	s := &snapshot{old.revision + 1, old.layout.Clone(), map[ids.Group]arbiter.Record{}, map[ids.NodeID]uint32{}}
	maps.Copy(s.records, old.records)
	maps.Copy(s.fences, old.fences)
	if !fn(s) {
		return
	}
	c.registry = s
	c.wakeAll()
}

func (c *cluster) wakeAll() {
	for _, p := range c.processes() {
		p.wake()
	}
}

// forever is a timeout that never expires.
const forever = time.Duration(math.MaxInt64)

func (p *process) reachesRegistry() bool {
	if p.id.IsClient() {
		return p.c.now() >= p.cutOffUntil
	}
	return p.root.Engine.Serving()
}

// update reads the registry, after it has applied fn as in edit unless fn is nil. It returns false
// if the registry was unavailable for timeout.
func (p *process) update(timeout time.Duration, fn func(*snapshot) bool) bool {
	c := p.c
	p.sleep(c.delay(c.access / 2))
	if timeout == forever {
		p.await(p.reachesRegistry)
	} else if p.awaitFor(timeout, p.reachesRegistry); !p.reachesRegistry() {
		return false
	}
	if fn != nil {
		c.edit(fn)
	}
	s := c.registry
	p.sleep(c.delay(c.access / 2))
	p.adopt(s)
	return true
}

// followRegistry keeps the process informed, with a delay.
func (p *process) followRegistry() {
	for {
		p.await(func() bool { return p.known != p.c.registry && p.reachesRegistry() })
		p.sleep(p.staleUntil - p.c.now())
		s := p.c.registry
		p.sleep(p.c.delay(p.c.routes))
		p.adopt(s)
	}
}

func (p *process) adopt(s *snapshot) {
	if p.known != nil && p.known.revision >= s.revision {
		return
	}
	p.known = s
	routes := router.Routes{
		Owner: s.layout.Owner, Nodes: map[ids.Group][]ids.NodeID{group.Root: p.c.nodes}, Fenced: s.fences[p.id],
	}
	for _, g := range s.layout.Groups {
		routes.Nodes[g.ID] = s.replicas(g.ID)
	}
	p.router.SetRoutes(routes)
}

// leads reports whether the node takes itself for the first running member of a group.
func (p *process) leads(g ids.Group) bool {
	for _, m := range p.view.Members {
		if g == group.Root || slices.Contains(p.known.records[g].Members, m.Node) {
			return m.Node == p.id
		}
	}
	return false
}

func (p *process) replica(g ids.Group) *replica {
	if i := slices.IndexFunc(p.replicas, func(r *replica) bool { return r.ID == g }); i >= 0 {
		return p.replicas[i]
	}
	return nil
}

// A job is one attempt to copy the subgroups of a move, or to drop their leftover copy.
type job struct {
	move   placement.Move
	cancel context.CancelFunc
}

// superviseMoves runs the node's part of the moves, as in package rebalance.
func (p *process) superviseMoves() {
	var jobs []*job
	p.await(func() bool { return p.known != nil })
	for {
		known, view, replicas := p.known, p.view.ID, len(p.replicas)
		foreign := func(m placement.Move) bool { return !p.leads(m.Actor()) }
		moves := slices.DeleteFunc(slices.Clone(known.layout.Moves), foreign)
		for _, j := range jobs {
			if !slices.ContainsFunc(moves, func(m placement.Move) bool {
				return m.ID == j.move.ID && m.Active() == j.move.Active()
			}) {
				j.cancel()
			}
		}
		for _, m := range moves {
			holder := p.replica(m.Actor())
			if holder != nil && !slices.ContainsFunc(jobs, func(j *job) bool { return j.move.ID == m.ID }) {
				ctx, cancel := context.WithCancel(context.Background())
				j := &job{m, cancel}
				jobs = append(jobs, j)
				p.spawn(func() {
					p.perform(ctx, holder, m)
					jobs = slices.DeleteFunc(jobs, func(o *job) bool { return o == j })
				})
			}
		}
		running := len(jobs)
		p.await(func() bool {
			return p.known != known || p.view.ID != view || len(jobs) != running || len(p.replicas) != replicas
		})
	}
}

// perform takes a move through its next phases.
func (p *process) perform(ctx context.Context, holder *replica, m placement.Move) {
	p.c.note(p.id, "works on move %+v", m)
	var err error
	if m.Active() {
		p.c.onAdvance(p, m, placement.Copying)
		move := router.Move{ID: m.ID, From: m.From, To: m.To, Shards: m.Shards}
		commit := func(ctx context.Context) error { return p.advance(ctx, m, placement.Committed) }
		if err = p.router.Move(ctx, holder.Replica, move, func(int64) {}, commit); err == nil {
			err = p.advance(ctx, m, placement.Done)
		}
	} else {
		for i := 0; i < len(m.Shards) && err == nil; i++ {
			err = p.router.Drop(ctx, holder.Replica, m.Shards[i], m.ID)
		}
		if err == nil {
			p.update(forever, func(s *snapshot) bool { s.layout.Forget(m.ID); return true })
		}
	}
	if err != nil {
		p.c.note(p.id, "fails in move %d: %v", m.ID, err)
		p.awaitFor(200*time.Millisecond, func() bool { return ctx.Err() != nil })
	}
}

// advance stores the next phase of a move.
func (p *process) advance(ctx context.Context, m placement.Move, to placement.Phase) error {
	id := m.ID
	if p.await(func() bool { return p.reachesRegistry() || ctx.Err() != nil }); ctx.Err() != nil {
		return errs.Interrupted
	}
	ok := false
	p.update(registryTimeout, func(s *snapshot) bool {
		ok = s.layout.Advance(id, to, p.physical())
		return ok
	})
	if !ok {
		return errs.New(errs.Stale, "move %d cannot become %s", id, to)
	}
	p.c.note(p.id, "move %d is %s", id, to)
	p.c.onAdvance(p, m, to)
	return nil
}
