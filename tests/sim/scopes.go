package sim

import (
	"math/rand/v2"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// scopeOp draws an operation in the life of a subdirectory's snapshot. Every node acts as the leader, so
// scopes arrive late, twice, or after their snapshot is gone.
func (m *machine) scopeOp(rng *rand.Rand) namespace.Op {
	p, names := m.w.workload, m.node.Applied(ids.Namespace)
	for _, h := range retain.Holds(names) {
		switch {
		case rng.IntN(2) == 0:
		case h.Removed:
			return retain.DropScope{At: h.At}
		case h.NeedsScope(names):
			ops, err := namespace.PlanScope(m.index.At(ids.Namespace, h.At), h, func() error { return nil })
			if err != nil {
				m.w.fail("W8: node %d cannot list the tree of %+v: %v", m.id, h, err)
			}
			return ops[0] // the trees are small
		}
	}
	dir, name := pick(rng, p.dirs[:min(len(p.dirs), 4)]...), p.name(rng)
	if dir == ids.RootIno {
		return namespace.Create{Parent: dir, Name: "tree-" + name, Mode: 0o40755, Exclusive: true}
	}
	return pick[namespace.Op](rng,
		retain.Snapshot{Dir: dir, Name: name},
		retain.RemoveSnapshot{Dir: dir, Name: name},
		namespace.Link{Ino: p.file(rng), Parent: dir, Name: name})
}

// compareSnapshots checks that a node has the whole tree of each snapshot of a subdirectory.
func (w *world) compareSnapshots(m *machine) {
	for _, s := range retain.AllSnapshots(m.node.Applied(ids.Namespace)) {
		if s.Dir != ids.RootIno {
			w.compareTree(m, s.Dir, s.At)
		}
	}
}

func (w *world) compareTree(m *machine, dir ids.Ino, at hlc.Timestamp) {
	want := w.order.model.at(ids.Namespace, at)
	if !m.intact(dir, at) || listing(retain.HistoricalReader(m.index, at), dir) != listing(want, dir) {
		w.fail("W8: node %d has lost directory %d of the snapshot at %d", m.id, dir, int64(at))
	}
	namespace.List(want, dir, "", func(_ string, ino ids.Ino, t namespace.Type) bool {
		switch sub := m.node.DataShard(ino); t {
		case namespace.Directory:
			w.compareTree(m, ino, at)
		case namespace.Regular:
			w.reads.compareFile("W8", m, m.index.At(sub, at), w.order.model.at(sub, at), ino, at)
			if !m.node.Retained().Has(at) {
				w.workload.onlyInSnapshots++
			}
		}
		return true
	})
}
