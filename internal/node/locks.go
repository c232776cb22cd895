package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/shards"
	"dfs/views"
)

// orphanGracePeriod is how long unlinked files are kept for an unresponsive node that may have them
// open. The limit ensures that their space is reclaimed even if the node never returns.
const orphanGracePeriod = 10 * time.Minute

// lockHolders tracks the nodes that may hold locks or open files: all past and current members, and
// configured nodes that have been absent throughout.
type lockHolders struct {
	grace time.Duration // Config.LockGrace

	mu  sync.Mutex
	all map[ids.NodeID]*lockHolder // guarded by mu
}

type lockHolder struct {
	views.Member           // Incarnation is 0 if it was never seen in a view
	missingSince time.Time // when it dropped out of the view; zero for a member
}

func newLockHolders(members []views.Member, grace time.Duration) *lockHolders {
	l := &lockHolders{grace: grace, all: map[ids.NodeID]*lockHolder{}}
	for _, m := range members {
		l.all[m.Node] = &lockHolder{Member: m}
	}
	return l
}

// missingFor reports whether a node has been out of the view for longer than d.
func (l *lockHolders) missingFor(node ids.NodeID, d time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := l.all[node]
	return m != nil && !m.missingSince.IsZero() && time.Since(m.missingSince) > d
}

// silent returns the nodes whose locks may be revoked, and a bound on the incarnation of each.
func (l *lockHolders) silent(now time.Time) map[ids.NodeID]uint32 {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := map[ids.NodeID]uint32{}
	for node, m := range l.all {
		if !m.missingSince.IsZero() && time.Since(m.missingSince) > l.grace {
			since := now.Add(-time.Since(m.missingSince))
			all[node] = cmp.Or(m.Incarnation, uint32(since.Unix())) // incarnations follow the clock
		}
	}
	return all
}

// update records a new view. It returns the former members that were removed from the cluster, and
// those that are only missing from the view. A node that returns with a new incarnation is in
// neither list: it releases its old locks itself, unless its mount survived in a live upgrade.
func (l *lockHolders) update(v views.View) (removed, missing []views.Member) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range l.all {
		switch {
		case m.Incarnation == 0 || v.Rank(m.Node) >= 0:
			continue
		case !v.Configured(m.Node):
			removed = append(removed, m.Member)
		default:
			missing = append(missing, m.Member)
		}
		if m.missingSince.IsZero() {
			m.missingSince = time.Now()
		}
	}
	for _, m := range v.Members {
		l.all[m.Node] = &lockHolder{Member: m}
	}
	for _, p := range v.Nodes {
		if l.all[p.Node] == nil {
			l.all[p.Node] = &lockHolder{Member: views.Member{Node: p.Node}, missingSince: time.Now()}
		}
	}
	return removed, missing
}

// lockReaper releases the file locks of dead nodes, and fences this node if it loses a lock.
type lockReaper struct {
	self       views.Member
	engine     *shards.Node // of the root group
	store      *fsstore.Store
	log        *slog.Logger
	background *sync.WaitGroup
	holders    *lockHolders

	// awaitExit reports whether a node's process has exited; see
	// membership.Manager.AwaitProcessExit.
	awaitExit func(ctx context.Context, node ids.NodeID, timeout time.Duration) bool
	// cancel stops the work started for the previous view, whose missing nodes may be back. It is
	// used only on the event loop, or after that has stopped.
	cancel context.CancelFunc
}

// onView records a new view. On the leader, it releases the locks of removed nodes and of nodes
// whose process has exited. The locks of a node that is merely unresponsive are revoked on demand,
// after Config.LockGrace.
func (r *lockReaper) onView(v views.View) {
	r.cancel()
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	removed, missing := r.holders.update(v)
	if v.Members[0].Node != r.self.Node {
		return
	}
	for _, m := range removed {
		r.background.Go(func() { r.releaseLocksOf(ctx, m) })
		r.background.Go(func() { r.endHolding(ctx, m) })
	}
	for _, m := range missing {
		r.background.Go(func() {
			if r.awaitExit(ctx, m.Node, r.holders.grace) {
				r.releaseLocksOf(ctx, m)
			}
		})
	}
}

func (r *lockReaper) releaseLocksOf(ctx context.Context, m views.Member) {
	op := locks.ReleaseNode{Node: m.Node, Incarnation: m.Incarnation}
	_, err := r.store.Submit(ctx, ids.Namespace, op.Encode(), state.SubmitOptions{})
	if err != nil && ctx.Err() == nil {
		r.log.Warn("failed to release the locks of a dead node", "gone", m.Node, "reason", err)
	}
}

// endHolding removes the intents of a node that has left the cluster. One that is only down ends them when it returns.
func (r *lockReaper) endHolding(ctx context.Context, m views.Member) {
	op := namespace.EndHolding{Holder: namespace.Holder{Node: m.Node, Incarnation: m.Incarnation}}
	_, err := r.store.Submit(ctx, ids.Namespace, op.Encode(), state.SubmitOptions{})
	if err != nil && ctx.Err() == nil {
		r.log.Warn("failed to end the leases of a removed node", "gone", m.Node, "reason", err)
	}
}

// fencedError ends an incarnation after another node has revoked one of its locks, or a group has
// lost operations that it had seen. Its applications are unaware of that and would keep writing, so
// they are fenced as by a crash: open files become invalid, and pending writes are not resent.
type fencedError struct{ reason error }

func (e *fencedError) Error() string {
	return fmt.Sprintf("%v: applications must reopen their files", e.reason)
}

// releaseOwnLocks releases the locks left by this node's earlier incarnations.
func (r *lockReaper) releaseOwnLocks(ctx context.Context) error {
	op := locks.ReleaseNode{Node: r.self.Node, Incarnation: r.self.Incarnation}
	_, err := r.store.Submit(ctx, ids.Namespace, op.Encode(), state.SubmitOptions{})
	return err
}

// fenceIfRevoked stops the engine if op revokes a lock held through this node's mount. It runs on
// the event loop, before the engine resends any pending operation (G14).
func (r *lockReaper) fenceIfRevoked(sub ids.Subgroup, origin ids.NodeID, _ hlc.Timestamp, op []byte) {
	if sub != ids.Namespace {
		return
	}
	from, incarnation, ok := locks.RevokesLocks(op, origin)
	if ok && from == r.self.Node && incarnation >= r.store.Incarnation() {
		r.engine.Abandon(&fencedError{fmt.Errorf("node %d revoked a lock while this node was unresponsive", origin)})
	}
}
