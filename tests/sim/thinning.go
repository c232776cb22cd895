package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// operation draws the client's next operation.
func (c *client) operation() (sub ids.Subgroup, op, data []byte) {
	p := c.m.w.workload
	switch {
	case namespace.Count(c.m.node.Applied(ids.Namespace)) == 0:
		return ids.Namespace, namespace.Init{}.Encode(), nil
	case p.scopes && c.rng.IntN(8) == 0:
		return ids.Namespace, c.m.scopeOp(c.rng).Encode(), nil
	case p.trims && c.m.pos > 0 && c.rng.IntN(20) == 0:
		return ids.Namespace, c.m.trim(c.rng).Encode(), nil
	}
	sub, op, data = p.operation(c.rng, c.own)
	author := ids.Author{Node: c.m.id, UID: uint32(c.m.counter % 3 * 1000)}
	switch {
	case c.m.counter%4 == 0: // the author is unknown
		return sub, op, data
	case sub == ids.Namespace:
		return sub, namespace.WithAuthor(op, author), data
	}
	return sub, contents.WithAuthor(op, author), data
}

// trim draws an operation that thins the history of one inode, or sets a directory's rule.
func (m *machine) trim(rng *rand.Rand) namespace.Op {
	at := m.w.order.entries[rng.IntN(m.pos)].time
	ino := pick(rng, m.w.workload.file(rng), m.w.workload.dir(rng))
	horizon := retain.InodeHorizon{Ino: ino, Horizon: retain.Horizon{Before: at, Stable: at}}
	switch m.counter % 5 {
	case 0:
		return retain.SetKeep{Dir: ino, Keep: time.Duration(m.counter), Remove: m.counter%3 == 0}
	case 1, 2:
		return retain.Expire{Cutoff: at, Inodes: []retain.InodeHorizon{horizon}}
	}
	return retain.Trim{Cutoff: at, Inodes: []retain.InodeHorizon{horizon}}
}

// intact reports whether ino at the given timestamp is unaffected by the Trims that m has applied.
func (m *machine) intact(ino ids.Ino, at hlc.Timestamp) bool {
	names := m.node.Applied(ids.Namespace)
	rules := retain.RulesOf(names).WithPinsOf(pinHolder)
	if !rules.Preserves(at) { // the current state of an idle group must be compared too
		return at >= min(retain.GetBudget(names).Cutoff, retain.HorizonOf(names, ino).Before)
	}
	return rules.Readable(ino, at, retain.Metadata)
}

// untrimmed is like intact, but for the whole state.
func (m *machine) untrimmed(at hlc.Timestamp) bool {
	names := m.node.Applied(ids.Namespace)
	if h, _ := retain.HoldAt(names, at); h.Dir > ids.RootIno && !m.node.Retained().Has(at) {
		return false
	}
	return at >= retain.GetBudget(names).Cutoff || slices.Contains(retain.SnapshotTimes(names), at)
}

// retainedFor returns the timestamps at which m must be able to read key.
func (m *machine) retainedFor(sub ids.Subgroup, key []byte) retention.Retained {
	owner, names, retained := contents.Owner, m.node.Applied(ids.Namespace), m.node.Retained()
	if sub == ids.Namespace {
		owner = namespace.Owner
	}
	if cutoff := retain.GetBudget(names).Cutoff; cutoff > 0 && owner(key) == 0 {
		return retention.Retained{From: max(retained.From, cutoff)}
	}
	return retain.RulesOf(names).RetainedFor(retained, owner(key))
}

// compareHorizons checks that each thinned inode still has the oldest version that can be read.
func (w *world) compareHorizons(m *machine) {
	names := m.node.Applied(ids.Namespace)
	retain.Trimmed(names, func(ino ids.Ino) {
		at := m.node.Retained().First(retain.HorizonOf(names, ino).Before)
		compare := func(sub ids.Subgroup, key []byte) {
			got, _ := m.index.At(sub, at).Get(key)
			if want, _ := w.order.model.at(sub, at).Get(key); !slices.Equal(got, want) {
				w.fail("W8: node %d has %x for key %x at its horizon %d, the model %x", m.id, got, key, int64(at), want)
			}
		}
		compare(ids.Namespace, namespace.InodeKey(ino))
		compare(m.node.DataShard(ino), contents.AttrKey(ino))
	})
}
