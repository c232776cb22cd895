package groups

import (
	"slices"

	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/placement"
)

// administer makes a node change the layout at random. It keeps the rules of package placement, but
// is far more restless than the planner.
func (s *scenario) administer() {
	s.change(func(l *placement.Layout) {
		for len(l.Groups) < 2 {
			s.addGroup(l)
		}
		if s.severalDisks && s.rng.IntN(2) == 0 {
			s.changeDisks(l)
		} else if s.rng.IntN(3) > 0 || !s.deleteGroup(l) {
			pick(s.rng, s.addMove, s.addMove, s.addMove, s.addMove, s.addMove, s.addMove, s.addMove,
				s.cancelMove, s.changeReplicas, s.addGroup)(l)
		}
	})
}

// planFirstGroup is the planner of a run until a loss. It leaves everything else to administer.
func (s *scenario) planFirstGroup(l placement.Layout, _ placement.Cluster) placement.Layout {
	if !l.Planned() {
		s.addGroup(&l)
	}
	return l
}

// change makes some node apply fn to the layout, unless it is time to leave that alone.
func (s *scenario) change(fn func(*placement.Layout)) {
	if p := s.node(pick(s.rng, s.nodes...)).process; s.now() >= s.quietUntil && p != nil && !p.editing {
		p.editLayout(func(l *placement.Layout) {
			if s.phase == working && s.planning.replicas == 0 {
				fn(l)
			}
		})
	}
}

func (s *scenario) randomNodes() []ids.NodeID {
	nodes := slices.Clone(s.nodes)
	s.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	size := pick(s.rng, 1, 2, 2, 3, 3)
	if s.stormy || s.disaster != nil && s.disaster.losesQuorum {
		size = pick(s.rng, 2, 3, 3, 3, 3)
	} else if s.loses {
		size = pick(s.rng, 1, 1, 2, 2, 2)
	}
	return slices.Sorted(slices.Values(nodes[:min(size, len(nodes))]))
}

func (s *scenario) addGroup(l *placement.Layout) {
	if len(l.Groups) == 3 || len(l.Groups) == 2 && s.rng.IntN(2) == 0 {
		return
	}
	l.LastGroup++
	if l.Owner == nil {
		l.Owner = slices.Repeat([]ids.Group{group.First}, dataShards+1)
	}
	nodes := s.randomNodes()
	l.Groups = append(l.Groups, placement.Group{ID: l.LastGroup, Nodes: nodes, Founders: nodes})
	if s.severalDisks {
		s.changeDisks(l)
	}
}

func (s *scenario) changeReplicas(l *placement.Layout) {
	l.Groups[s.rng.IntN(len(l.Groups))].Nodes = s.randomNodes()
}

func (s *scenario) deleteGroup(l *placement.Layout) bool {
	i := slices.IndexFunc(l.Groups, func(g placement.Group) bool {
		return g.Gave != 0 && !slices.Contains(l.Owner, g.ID) &&
			!slices.ContainsFunc(l.Moves, func(m placement.Move) bool { return m.From == g.ID || m.To == g.ID })
	})
	if i >= 0 {
		l.Groups = slices.Delete(l.Groups, i, i+1)
	}
	return i >= 0
}

func (s *scenario) addMove(l *placement.Layout) {
	m := placement.Move{ID: l.LastMove + 1, From: pick(s.rng, l.Owner...), Bytes: 1, Phase: placement.Copying}
	for m.To = m.From; m.To == m.From; {
		m.To = pick(s.rng, l.Groups...).ID
	}
	for _, sub := range l.Owned(m.From) {
		blocked := slices.ContainsFunc(l.Moves, func(o placement.Move) bool {
			return slices.Contains(o.Shards, sub) && (o.Active() || o.Actor() == m.To)
		})
		if !blocked && (len(m.Shards) == 0 || s.rng.IntN(2) == 0) {
			m.Shards = append(m.Shards, sub)
		}
	}
	if len(m.Shards) > 0 && s.registry.records[m.To].View > 0 {
		l.LastMove, l.Moves = m.ID, append(l.Moves, m)
	}
}

func (s *scenario) cancelMove(l *placement.Layout) {
	if len(l.Moves) > 0 {
		l.Advance(pick(s.rng, l.Moves...).ID, placement.Canceled, epoch)
	}
}

func (s *scenario) revertMoves(l *placement.Layout) {
	for _, m := range l.Moves {
		if m.Phase == placement.Sealing {
			l.Advance(m.ID, placement.Reverting, epoch)
		}
	}
}
