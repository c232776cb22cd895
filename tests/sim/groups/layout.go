package groups

import (
	"slices"

	"dfs/internal/ids"
	"dfs/shards/placement"
)

// administer makes a random change of the layout. It keeps the rules of package placement, but is
// far more restless than the planner.
func (s *scenario) administer() {
	if s.now() < s.quietUntil {
		return
	}
	s.edit(func(r *snapshot) bool {
		for len(r.layout.Groups) < 2 {
			s.addGroup(r)
		}
		change := pick(s.rng, s.addMove, s.addMove, s.addMove, s.addMove, s.addMove, s.addMove, s.addMove,
			s.cancelMove, s.changeReplicas, s.addGroup)
		return s.rng.IntN(3) == 0 && s.deleteGroup(r) || change(r) || s.registry.layout.LastGroup != r.layout.LastGroup
	})
}

func (s *scenario) randomNodes() []ids.NodeID {
	nodes := slices.Clone(s.nodes)
	s.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	size := pick(s.rng, 1, 2, 2, 3, 3)
	if s.stormy {
		size = pick(s.rng, 2, 3, 3, 3, 3)
	}
	return slices.Sorted(slices.Values(nodes[:size]))
}

func (s *scenario) addGroup(r *snapshot) bool {
	l := &r.layout
	if len(l.Groups) == 3 || len(l.Groups) == 2 && s.rng.IntN(2) == 0 {
		return false
	}
	if l.LastGroup++; l.Owner == nil {
		l.Owner = make([]ids.Group, dataShards+1)
	}
	l.Groups = append(l.Groups, placement.Group{ID: l.LastGroup, Nodes: s.randomNodes()})
	s.note(0, "group %d is created on %v", l.LastGroup, l.Groups[len(l.Groups)-1].Nodes)
	return true
}

func (s *scenario) changeReplicas(r *snapshot) bool {
	g := &r.layout.Groups[s.rng.IntN(len(r.layout.Groups))]
	g.Nodes = s.randomNodes()
	s.note(0, "group %d is wanted on %v", g.ID, g.Nodes)
	return true
}

func (s *scenario) deleteGroup(r *snapshot) bool {
	l := &r.layout
	i := slices.IndexFunc(l.Groups, func(g placement.Group) bool {
		return g.Gave != 0 && !slices.Contains(l.Owner, g.ID) &&
			!slices.ContainsFunc(l.Moves, func(m placement.Move) bool { return m.From == g.ID || m.To == g.ID })
	})
	if i < 0 {
		return false
	}
	s.note(0, "group %d is deleted", l.Groups[i].ID)
	l.Groups = slices.Delete(l.Groups, i, i+1)
	s.deletions++
	return true
}

func (s *scenario) addMove(r *snapshot) bool {
	l := &r.layout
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
	if len(m.Shards) == 0 || r.records[m.To].View == 0 {
		return false
	}
	s.note(0, "plans move %+v", m)
	l.LastMove, l.Moves = m.ID, append(l.Moves, m)
	return true
}

func (s *scenario) cancelMove(r *snapshot) bool {
	if len(r.layout.Moves) == 0 {
		return false
	}
	id := pick(s.rng, r.layout.Moves...).ID
	s.note(0, "cancels move %d if it can", id)
	return r.layout.Advance(id, placement.Canceled, epoch)
}
