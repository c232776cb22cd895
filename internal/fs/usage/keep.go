package usage

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Grace is the least time for which a replaced version stays, whatever its rule. Current reads in
// progress may still use it.
const Grace = 2 * time.Second

// unlimited is the rule of the inodes that only the cluster's policy governs.
var unlimited = retain.KeepRule{Keep: retention.Forever}

// Cutoff returns the latest timestamp at which a version may have ended that a rule discards at now.
func Cutoff(now hlc.Timestamp, keep time.Duration) hlc.Timestamp {
	return max(0, now-hlc.Timestamp(max(keep, Grace)))
}

// A ruling finds the rules that inodes follow.
type ruling struct {
	*Graph
	rules map[ids.Ino]retain.KeepRule
	found map[ownedBy]retain.KeepRule
}

// ownedBy stands for the files of one user at and below an inode.
type ownedBy struct {
	*node
	owner uint32
}

func (r *ruling) rule(n *node, owner uint32) retain.KeepRule {
	if rule, ok := r.rules[n.ino]; ok && (rule.UID == 0 || rule.UID == owner) {
		return rule
	}
	key := ownedBy{r.load(n.ino), owner}
	if rule, ok := r.found[key]; ok {
		return rule
	}
	home, ok := r.home(n)
	if !ok || !n.dir && len(n.links) < int(n.nlink) {
		return unlimited
	}
	r.found[key] = unlimited // ends a cycle
	rule := r.rule(home.dir, owner)
	for _, l := range slices.Concat(n.links, n.former) {
		if rule.Shortens() && l.dir != home.dir && l.until > rule.Since && !l.onlySnapshot {
			rule.Keep = max(rule.Keep, r.rule(l.dir, owner).Keep)
		}
	}
	r.found[key] = rule
	return rule
}

// keeps returns how long each node keeps its versions under a set of rules.
func (g *Graph) keeps(ctx context.Context, rules map[ids.Ino]retain.KeepRule) map[*node]time.Duration {
	for _, dir := range slices.Sorted(maps.Keys(rules)) {
		if rules[dir].Shortens() {
			g.walk(ctx, g.load(dir), nil)
		}
	}
	r := ruling{g, rules, map[ownedBy]retain.KeepRule{}}
	parents := map[*node]bool{}
	all := slices.SortedFunc(maps.Values(g.nodes), func(a, b *node) int { return cmp.Compare(a.ino, b.ino) })
	for _, n := range all {
		for _, l := range n.former {
			parents[l.dir] = true
		}
	}
	keeps := make(map[*node]time.Duration, len(all))
	for _, n := range all {
		g.load(n.ino)
		named := n.nlink > 0 || slices.ContainsFunc(n.former, func(l link) bool { return !l.onlySnapshot })
		if (named || parents[n]) && (n.exists || retain.HorizonOf(g.names, n.ino) != retain.Erased) {
			keeps[n] = r.rule(n, n.uid).Keep
		}
	}
	var raise func(*node)
	raise = func(n *node) {
		for _, l := range slices.Concat(n.links, n.former) {
			if !l.onlySnapshot && keeps[l.dir] < keeps[n] {
				keeps[l.dir] = keeps[n]
				raise(l.dir)
			}
		}
	}
	for _, n := range all {
		raise(n)
	}
	return keeps
}

// horizon returns the horizon that discards the versions of n that ended by cutoff, if there
// are any.
func (g *Graph) horizon(n *node, cutoff hlc.Timestamp) (h retain.Horizon, ok bool) {
	if n.Oldest == 0 || n.Oldest > cutoff {
		return h, false
	}
	if !n.exists && n.Newest <= cutoff { // only Erased horizons merge, so wait for the last step of the deletion
		return retain.Erased, namespace.Deleted(g.names, n.ino)
	}
	before := g.retained.First(min(n.Newest, cutoff))
	if before > cutoff {
		before, _ = g.retained.Resolve(cutoff)
	}
	if before < n.Oldest {
		return h, false
	}
	return namespace.NextHorizon(g.x, n.ino, before), true
}

// A Plan lists the operations that enforce the keep rules.
type Plan struct {
	Ops []namespace.Op // Expire and SetKeep, to be applied in order
	Due hlc.Timestamp  // when more will expire even if nothing changes, or hlc.Latest
}

// Expire plans to enforce the rules at now. The graph must be that of Root, and must have all
// operations of the namespace up to Cutoff(now, 0). Expire fails if ctx ends or the index fails.
func (g *Graph) Expire(ctx context.Context, now hlc.Timestamp) (Plan, error) {
	plan := Plan{Due: hlc.Latest}
	rules := retain.KeepRules(g.names)
	keeps := g.keeps(ctx, rules)
	limits := g.orphanLimits()
	var files, dirs []retain.InodeHorizon
	for _, ino := range slices.Sorted(maps.Keys(g.nodes)) {
		n := g.nodes[ino]
		if n.Oldest == 0 || keeps[n] == retention.Forever {
			continue
		}
		cutoff := min(Cutoff(now, keeps[n]), cmp.Or(limits[n], hlc.Latest))
		h, ok := g.horizon(n, cutoff)
		if ok && n.dir {
			dirs = append(dirs, retain.InodeHorizon{Ino: ino, Horizon: h})
		} else if ok {
			files = append(files, retain.InodeHorizon{Ino: ino, Horizon: h})
		}
		if cutoff != limits[n] && (h.Before < n.Newest || !ok) { // only an operation lifts a limit
			plan.Due = min(plan.Due, now+min(max(n.Oldest-cutoff, 0), hlc.Latest-now))
		}
	}
	for _, horizons := range [][]retain.InodeHorizon{g.fillGaps(files), dirs} { // the rules are found by the names
		for batch := range slices.Chunk(horizons, retain.MaxTrim) {
			plan.Ops = append(plan.Ops, retain.Expire{Cutoff: Cutoff(now, 0), Inodes: batch})
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(rules)) {
		if n := g.load(dir); !n.exists && n.Oldest == 0 {
			plan.Ops = append(plan.Ops, retain.SetKeep{Dir: dir, Remove: true})
		}
	}
	return plan, cmp.Or(ctx.Err(), g.x.Err())
}

// orphanLimits returns the latest horizons under which the unlinked files whose contents still exist
// keep their last paths. Tree could otherwise not tell where they take space.
func (g *Graph) orphanLimits() map[*node]hlc.Timestamp {
	limits := map[*node]hlc.Timestamp{}
	namespace.Orphans(g.names, 0, func(ino ids.Ino, _ namespace.Orphan) bool {
		for n := g.load(ino); n.nlink == 0; {
			home, ok := g.home(n)
			if !ok || cmp.Or(limits[home.dir], hlc.Latest) < home.until {
				break
			}
			n = home.dir
			limits[home.dir] = home.until - 1
		}
		return true
	})
	return limits
}

// maxGap is the most unused inode numbers that fillGaps bridges.
const maxGap = 64

// fillGaps also erases the unused numbers between erased inodes, so that their horizons merge into
// one record. Placing a file in a group skips numbers.
func (g *Graph) fillGaps(horizons []retain.InodeHorizon) (filled []retain.InodeHorizon) {
	var previous ids.Ino // the last inode that horizons has erased
	for _, h := range horizons {
		if h.Horizon == retain.Erased {
			erased := func(ino ids.Ino) bool {
				return ino == previous || retain.HorizonOf(g.names, ino) == retain.Erased
			}
			low := h.Ino - 1
			for h.Ino-low <= maxGap && g.nodes[low] == nil && !erased(low) && namespace.Deleted(g.names, low) {
				low--
			}
			for ino := low + 1; ino < h.Ino && erased(low); ino++ {
				filled = append(filled, retain.InodeHorizon{Ino: ino, Horizon: retain.Erased})
			}
			previous = h.Ino
		}
		filled = append(filled, h)
	}
	return filled
}

// Op returns the operation that a query of TopicPreview is about.
func (q *Query) Op() retain.SetKeep {
	return retain.SetKeep{Dir: q.Dir, UID: q.Caller.UID, Keep: q.Keep, Remove: q.Remove}
}

// Preview answers TopicPreview at now. The graph must be that of Root, and Survey.Before the Cutoff
// of the rule that q.Dir would follow. visible is a graph of the same parts for the caller.
func (g *Graph) Preview(ctx context.Context, q Query, now hlc.Timestamp, visible *Graph) (*Preview, *Tree, error) {
	rules := retain.KeepRules(g.names)
	all := g.newTree(ctx, Query{Root: q.Root, Dir: q.Dir}, false)
	before := g.keeps(ctx, rules)
	delete(rules, q.Dir)
	if !q.Remove {
		rules[q.Dir] = retain.KeepRule{Keep: q.Keep, UID: q.Caller.UID, Since: hlc.Latest - 1}
	}
	after := g.keeps(ctx, rules)

	p := &Preview{}
	losing := map[ids.Ino]bool{}
	b := visible.newTree(ctx, Query{Root: q.Root, Dir: q.Dir, Depth: -1, Files: true}, false)
	for n, keep := range after {
		if _, ok := g.horizon(n, Cutoff(now, keep)); ok && keep < before[n] {
			losing[n.ino] = true
			b.place(visible.node(n.ino))
			if n.dir {
				p.Dirs++
			} else {
				p.Files++
			}
		} else if !q.Remove && keep > q.Keep && !n.dir && n.Oldest != 0 && all.place(n) != nowhere {
			p.Spared++
		}
	}
	dropped := func(h holder) bool { return h.reason() == old && losing[h.ino()] }
	for _, s := range g.shares {
		switch {
		case !slices.ContainsFunc(s.Holders, dropped):
		case s.Snapshot != 0 || slices.ContainsFunc(s.Holders, func(h holder) bool { return !dropped(h) }):
			p.Held += s.Bytes
		default:
			p.Frees += s.Bytes
			b.Entries[max(b.placeShare(s), 0)].History += s.Bytes
		}
	}
	return p, b.sum(), cmp.Or(ctx.Err(), g.x.Err())
}
