package groups

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
	"dfs/shards/group"
	"dfs/shards/registry"
)

// fenceRegistry is a node's registry.Fences, which exists only after its router. It counts the skips.
type fenceRegistry struct{ p *process }

func (f fenceRegistry) List(ctx context.Context, current bool) ([]group.Fence, error) {
	return registry.Fences{Client: f.p.registry}.List(ctx, current)
}

func (f fenceRegistry) Skip(ctx context.Context) (uint32, error) {
	f.p.skips++
	return registry.Fences{Client: f.p.registry}.Skip(ctx)
}

// A fenceCall is a call of Fence that has succeeded.
type fenceCall struct {
	caller, victim *mount
	ended          moment
	skipped        bool // a group may lack the fence
}

// fence makes a node fence a mount, as it does before it revokes that mount's locks.
func (s *scenario) fence() {
	s.fenceMount(s.node(pick(s.rng, s.nodes...)).process, s.running[pick(s.rng, s.machines...).id])
}

// fenceMount makes p, which may be nil, fence a mount.
func (s *scenario) fenceMount(p *process, victim *mount) {
	if p == nil || victim.dead || victim.id == p.id {
		return
	}
	id, incarnation := victim.id, victim.incarnation
	s.note(p.id, "fences %s", name(id))
	victim.staleUntil = s.now() + s.delay(s.duration/2)
	sub, outage := s.hideGroup(p, victim)
	if s.aimed {
		s.after(pick(s.rng, 0, outage/2)+s.delay(s.sync+8*s.roundTrip()), s.cutGroupPower)
	}
	p.spawn(func() {
		ctx, skips := context.Background(), p.skips
		err := registry.Fences{Client: p.registry}.Raise(ctx, group.Fence{Origin: id, Mount: incarnation})
		if err != nil || p.placement.RefreshRoutes(ctx) != nil || p.router.Fence(ctx, id, incarnation) != nil {
			return
		}
		s.note(p.id, "has fenced %s", name(id))
		s.fences = append(s.fences, fenceCall{s.running[p.id], victim, s.tick(), p.skips > skips})
		if s.burst(); outage > 0 {
			s.succeed(victim, sub)
		}
	})
}

// hideGroup may keep a node that is about to fence from reaching a data shard's group, for so long
// that Fence skips it. The others go on using the group. It returns the shard and the duration, or
// zeros. The first such fault prolongs the run.
func (s *scenario) hideGroup(p *process, victim *mount) (ids.Subgroup, time.Duration) {
	const outage = 2 * time.Second
	for sub := ids.Subgroup(1); sub <= dataShards && s.end == s.duration; sub++ {
		nodes := s.replicasOf(s.registry.layout.OwnerOf(sub))
		if slices.Contains(nodes, p.id) || s.rng.IntN(4) == 0 {
			continue
		}
		s.note(p.id, "cannot reach subgroup %d for %v", sub, outage)
		stale := s.rng.IntN(2) == 0
		for _, id := range nodes {
			p.holdMessages(id, outage)
			if gateway := s.node(id).process; gateway != nil && stale {
				gateway.staleUntil = s.now() + outage
			}
		}
		victim.staleUntil = s.now() + outage
		s.quietUntil, s.end = s.now()+outage/2, max(s.end, s.now()+outage*2/3)
		return sub, outage
	}
	return 0, 0
}

// succeed makes some mount take over from a fenced one: it writes to the namespace, as it would to
// take a lock, and then uses a data shard. The fenced mount writes there next.
func (s *scenario) succeed(victim *mount, sub ids.Subgroup) {
	s.running[pick(s.rng, s.machines...).id].addWorker(func(w *worker) {
		w.finish(w.submit(ids.Namespace, locks.NoOp(), nil, false))
		if w.rng.IntN(2) == 0 {
			w.readLatest(sub, true)
		} else {
			w.writeOne(sub)
		}
		victim.addWorker(func(w *worker) { w.writeOne(sub) })
	})
}

// checkFence checks that a fenced mount has changed nothing afterwards (GS8). Where a group was
// skipped, it must not have changed a subgroup after a mount that knew of the fence used it (RT10).
func (k *checker) checkFence(f fenceCall) {
	for _, o := range f.victim.operations {
		e := o.outcome()
		if e == nil || e.kind != errs.OK || e.executed < f.ended {
			continue
		}
		if !f.skipped {
			fail("GS8: %v took effect after its mount was fenced", e)
		}
		for _, m := range k.mounts {
			if since := f.knownTo(m); m != f.victim && since != 0 && k.usedBefore(m, since, e) {
				fail("GS8: %v took effect after %s, which knew that its mount was fenced, used the subgroup", e, name(m.id))
			}
		}
	}
}

// knownTo returns when a mount first had a result from the namespace that follows the fence, or 0.
func (f fenceCall) knownTo(m *mount) (first moment) {
	if m == f.caller {
		return f.ended
	}
	for _, o := range m.operations {
		if o.sub == ids.Namespace && o.submitted > f.ended && o.result != nil && (first == 0 || o.finished < first) {
			first = o.finished
		}
	}
	return first
}

// usedBefore reports whether an operation or a current read that a mount began after a moment comes
// before an effect in its subgroup.
func (k *checker) usedBefore(m *mount, since moment, e *effect) bool {
	return slices.ContainsFunc(m.operations, func(o *operation) bool {
		own := o.outcome()
		return o.sub == e.op.sub && o.submitted > since && own != nil && own.prev.depth < e.depth
	}) || slices.ContainsFunc(m.reads, func(r *read) bool {
		return r.sub == e.op.sub && r.began > since && !r.historical && k.shown(r).depth < e.depth
	})
}
