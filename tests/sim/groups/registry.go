package groups

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"dfs/internal/leaf/ids"
	"dfs/internal/node/rebalance"
	"dfs/shards/arbiter"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/shards/router"
)

// A snapshot has the latest value of each key that any node has read from the registry. The faults,
// the checkers and the clients use it. It is never modified.
type snapshot struct {
	entries registry.Snapshot
	layout  placement.Layout
	records map[ids.Group]arbiter.Record
}

// replicas returns the wanted and the actual replicas of a group.
func (s *snapshot) replicas(id ids.Group) []ids.NodeID {
	g, _ := s.layout.Group(id)
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(g.Nodes, s.records[id].Nodes))))
}

// fenced returns the highest incarnation of a mount that was fenced.
func (s *snapshot) fenced(id ids.NodeID) uint32 {
	incarnation, _ := registry.Get[uint32](s.entries, registry.FenceKey(id))
	return incarnation
}

// observe takes note of the entries that a node has read.
func (c *cluster) observe(read registry.Snapshot) {
	old, newer := c.registry, registry.Snapshot{}
	for key, e := range read {
		if e.Revision > old.entries[key].Revision {
			newer[key] = e
		}
	}
	if len(newer) == 0 {
		return
	}
	s, decoded := &snapshot{maps.Clone(old.entries), old.layout, maps.Clone(old.records)}, rebalance.Decode(newer, 0)
	maps.Copy(s.entries, newer)
	if _, ok := newer[placement.LayoutKey]; ok {
		s.layout = decoded.Layout
		c.note(0, "the layout is %+v", s.layout)
	}
	for _, g := range slices.Sorted(maps.Keys(decoded.Groups)) {
		r := decoded.Groups[g]
		s.records[g] = r
		if r.View > old.records[g].View {
			c.viewChangedAt = c.now()
		}
		if r.Epoch > old.records[g].Epoch && old.records[g].View > 0 {
			c.takeovers++
			c.onTakeover(g, old.records[g], r)
		}
		c.note(0, "group %d is registered as %s", g, newer[arbiter.Key(g)].Value)
	}
	c.registry = s
	for _, m := range s.layout.Moves { // not in Put, which may fail although it has taken effect
		known := func(o placement.Move) bool { return o.ID == m.ID && o.Phase == m.Phase }
		if m.Lost && m.Phase == placement.Activating && !slices.ContainsFunc(old.layout.Moves, known) {
			c.onRecreated(m)
		}
	}
	for _, m := range c.machines {
		if m.id.IsClient() && m.process != nil {
			m.process.wake()
		}
	}
}

// watchedStore is a node's store of the registry. It tells the cluster what the node reads, and how
// it advances moves.
type watchedStore struct {
	registry.Store
	p *process
}

func (s watchedStore) Load(ctx context.Context) (registry.Snapshot, error) {
	read, err := s.Store.Load(ctx)
	if err == nil {
		s.p.c.observe(read)
	}
	return read, err
}

func (s watchedStore) Put(ctx context.Context, key string, revision uint64, value []byte) error {
	read, _ := s.p.registry.Snapshot()
	if err := s.Store.Put(ctx, key, revision, value); err != nil || key != placement.LayoutKey {
		return err
	}
	before, _ := registry.Get[placement.Layout](read, key)
	after, _ := registry.Get[placement.Layout](registry.Snapshot{key: {Value: value}}, key)
	for _, m := range after.Moves {
		if !slices.ContainsFunc(before.Moves, func(o placement.Move) bool { return o.ID == m.ID && o.Phase == m.Phase }) {
			s.p.c.onAdvance(s.p, m)
		}
	}
	return nil
}

// notifyRegistry tells the node's registry client of a change, with a delay.
func (p *process) notifyRegistry() {
	p.after(max(p.staleUntil-p.c.now(), 0)+p.c.delay(p.c.routes), p.registry.Notify)
}

// editLayout makes a node change the layout in the background. fn may be called several times.
func (p *process) editLayout(fn func(*placement.Layout)) {
	p.editing = true
	p.spawn(func() {
		_ = registry.Update(context.Background(), p.registry, placement.LayoutKey, // it fails only as the node stops
			func(l *placement.Layout) (*placement.Layout, error) {
				if l == nil {
					l = new(placement.Layout)
				}
				fn(l)
				return l, nil
			})
		p.editing = false
	})
}

func (c *cluster) wakeAll() {
	for _, p := range c.processes() {
		p.wake()
	}
}

// forever is a time that never comes.
const forever = time.Duration(math.MaxInt64)

// connected reports whether a client can reach the nodes, or whether a node is in a view.
func (p *process) connected() bool {
	if p.id.IsClient() {
		return p.c.now() >= p.cutOffUntil
	}
	return p.root.Engine.Serving()
}

// followRoutes keeps a client informed, with a delay, as a node does over its link.
func (p *process) followRoutes(known *snapshot) {
	for {
		p.await(func() bool { return known != p.c.registry && p.connected() })
		p.sleep(p.staleUntil - p.c.now())
		known = p.c.registry
		p.sleep(p.c.delay(p.c.routes))
		p.setRoutes(known)
	}
}

func (p *process) setRoutes(s *snapshot) {
	routes := router.Routes{
		Owner: s.layout.Owner, Nodes: map[ids.Group][]ids.NodeID{}, Born: s.layout.Born,
		Fenced: s.fenced(p.id), Undone: s.layout.Undone,
	}
	for _, g := range s.layout.Groups {
		routes.Nodes[g.ID] = s.replicas(g.ID)
	}
	p.router.SetRoutes(routes)
}
