package groups

import (
	"slices"
	"time"

	"dfs/internal/fabric/mux"
	"dfs/internal/ids"
	"dfs/shards/arbiter"
)

// hostGroups starts a supervisor for each group of which the node has or needs a replica.
func (p *process) hostGroups() {
	kept := map[ids.Group]bool{}
	for {
		known := p.known
		for g := ids.Group(1); g <= p.c.registry.layout.LastGroup; g++ {
			if !kept[g] && (p.stores[g] != nil || known != nil && slices.Contains(known.replicas(g), p.id)) {
				kept[g] = true
				p.spawn((&supervisor{p: p, id: g, core: arbiter.Core{Self: p.id}}).run)
			}
		}
		p.await(func() bool { return p.known != known })
	}
}

// A supervisor executes the actions of package arbiter for one group, as in package replicas.
type supervisor struct {
	p       *process
	id      ids.Group
	core    arbiter.Core
	replica *replica // nil unless the engine is running
	wanted  []ids.NodeID
	fresh   bool
}

// registryTimeout is how long a supervisor waits for the registry before it looks at its engine again.
const registryTimeout = time.Second

func (k *supervisor) run() {
	for {
		if k.replica != nil && k.replica.Engine.Err() != nil {
			k.reap()
		}
		in := k.input()
		k.fresh = false
		if action := k.core.Step(in); action.Kind != arbiter.Wait {
			k.execute(in, action)
			continue
		}
		if k.replica != nil && !slices.Equal(in.Wanted, k.wanted) {
			k.wanted = in.Wanted
			k.replica.Engine.Want(peers(in.Wanted))
		}
		k.wait()
	}
}

func (k *supervisor) input() arbiter.Input {
	in := arbiter.Input{Now: k.p.c.now(), Known: k.p.known != nil, Fresh: k.fresh}
	if s := k.p.stores[k.id]; s != nil {
		in.Epoch, in.Formed = s.epoch, s.state.View.ID > 0
	}
	if known := k.p.known; known != nil {
		g, listed := known.layout.Group(k.id)
		in.Record, in.Wanted, in.Gone = known.records[k.id], g.Nodes, !listed && k.id <= known.layout.LastGroup
	}
	if k.replica != nil {
		standing := k.replica.standing
		in.Standing = &standing
	}
	return in
}

// wait blocks until the input may have changed.
func (k *supervisor) wait() {
	p, r, known := k.p, k.replica, k.p.known
	if r == nil {
		p.await(func() bool { return p.known != known })
		return
	}
	phase, view := r.standing.Phase, r.standing.View.ID
	changed := func() bool {
		return p.known != known || r.standing.Phase != phase || r.standing.View.ID != view || r.Engine.Err() != nil
	}
	if phase == arbiter.Confirmed {
		p.await(changed)
	} else {
		p.awaitFor(arbiter.Poll, changed)
	}
}

func (k *supervisor) execute(in arbiter.Input, a arbiter.Action) {
	p := k.p
	switch a.Kind {
	case arbiter.Refresh:
		k.fresh = p.update(registryTimeout, nil)
	case arbiter.Put:
		p.update(registryTimeout, func(s *snapshot) bool { return k.put(s, in.Record, a.Record) })
	case arbiter.Confirm:
		k.replica.Engine.Confirm(a.Record.View)
		k.wait()
	case arbiter.Start:
		k.start(in.Epoch, a)
	case arbiter.Stop:
		k.reap()
	case arbiter.Salvage:
		k.replica.Engine.Salvage()
		p.await(func() bool { return k.replica.Engine.Err() != nil })
	case arbiter.Adopt:
		s := p.store(k.id)
		s.state, s.epoch = a.Record.Adopt(p.id, s.state), a.Record.Epoch
	case arbiter.Rebuild:
		fail("GS20: %s discards its log of group %d", name(p.id), k.id)
	case arbiter.Delete:
		p.c.note(p.id, "deletes its replica of group %d", k.id)
		delete(p.stores, k.id)
	}
}

// put replaces the group's record, if it is still old.
func (k *supervisor) put(s *snapshot, old, record arbiter.Record) bool {
	if !s.records[k.id].Equal(old) {
		return false
	}
	if record.Epoch > old.Epoch && record.View > 0 {
		k.p.c.takeovers++
	}
	k.p.c.note(k.p.id, "registers group %d as %+v", k.id, record)
	s.records[k.id] = record
	k.p.c.onMilestone()
	return true
}

func (k *supervisor) start(epoch uint32, a arbiter.Action) {
	p := k.p
	p.engines++
	r := p.openGroup(k.id, p.engines, a)
	channel, err := p.mux.Open(mux.Key{Group: k.id, Epoch: epoch}, r.Engine.Events())
	if err != nil {
		fail("%s cannot open a channel for group %d: %v", name(p.id), k.id, err)
	}
	r.start(channel)
	k.replica, k.wanted = r, nil
}

// reap stops the engine, and closes the replica once it has no users.
func (k *supervisor) reap() {
	p, r := k.p, k.replica
	p.await(func() bool { return !r.stepping })
	r.loop.stop()
	cause := r.Engine.Err()
	p.c.note(p.id, "stops group %d: %v", k.id, cause)
	k.replica, r.stopped = nil, true
	p.replicas = slices.DeleteFunc(p.replicas, func(o *replica) bool { return o == r })
	r.Engine.Close()
	r.channel.Close()
	p.router.Detach(r.Replica)
	r.detach()
	p.await(r.TryClose)
	r.flush()
	r.store.kv = r.store.kv.Crash()
	r.repair(cause)
}
