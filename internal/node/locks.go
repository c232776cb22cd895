package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/namespace"
	"dfs/views"

	"golang.org/x/sys/unix"
)

// lockPatience is how long the locks of a node that has fallen silent are kept for it, whoever wants them. It may only be
// held up or cut off: then its programs go on afterwards as if they had their locks. Most machines that come back do so within this time;
// for the others see lockTaken.
const lockPatience = 30 * time.Second

// openPatience is how long files without a name are kept for a node that has fallen silent, whose programs may have them open. What
// they take must come back one day though a machine does not.
const openPatience = 10 * time.Minute

// lockers are the nodes that may have locks, or files open: the members of views so far, and who was missing.
type lockers struct {
	mu      sync.Mutex
	all     map[ids.NodeID]*locker // guarded by mu
	endView context.CancelFunc     // of those who wait for the end of a process; used while the engine steps only
}

type locker struct {
	views.Member           // without an incarnation if it was missing from the first view on
	missing      time.Time // since when there are views without it; zero while it is a member
}

func newLockers(members []views.Member) *lockers {
	l := &lockers{all: map[ids.NodeID]*locker{}, endView: func() {}}
	for _, m := range members {
		l.all[m.Node] = &locker{Member: m}
	}
	return l
}

// silent reports whether a node has been missing for so long.
func (l *lockers) silent(node ids.NodeID, long time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := l.all[node]
	return m != nil && !m.missing.IsZero() && time.Since(m.missing) > long
}

// follow takes note of a view. It returns the lives that are over, and those that may be: their nodes are missing. What a member had in former lives
// it frees itself, unless its programs have lived on.
func (l *lockers) follow(v views.View) (over, missing []views.Member) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range l.all {
		switch {
		case m.Incarnation == 0 || v.Rank(m.Node) >= 0:
			continue
		case !v.Configured(m.Node):
			over = append(over, m.Member)
		default:
			missing = append(missing, m.Member)
		}
		if m.missing.IsZero() {
			m.missing = time.Now()
		}
	}
	for _, m := range v.Members {
		l.all[m.Node] = &locker{Member: m}
	}
	for _, p := range v.Nodes {
		if l.all[p.Node] == nil {
			l.all[p.Node] = &locker{Member: views.Member{Node: p.Node}, missing: time.Now()}
		}
	}
	return over, missing
}

// releaseLocks has the locks of lives that are over given up: the first member sees to it. Those of a silent node are left to
// whoever wants them, when it has been silent for long enough.
func (n *instance) releaseLocks(v views.View) {
	n.lockers.endView()
	ctx, cancel := context.WithCancel(context.Background())
	n.lockers.endView = cancel
	over, missing := n.lockers.follow(v)
	if v.Members[0].Node != n.cfg.ID {
		return
	}
	for _, m := range over {
		n.background.Go(func() { n.releaseLocksOf(ctx, m) })
	}
	for _, m := range missing {
		n.background.Go(func() {
			if n.processEnded(ctx, m.Node) {
				n.releaseLocksOf(ctx, m)
			}
		})
	}
}

// processEnded waits until the process of a missing node is known to have ended: it has closed the connection, and its machine says that nobody
// listens there. The first alone means little: who hears nothing of this node for a while closes the connection too, and lives. It reports false when ctx
// ends, for the node may be back in the next view, and after lockPatience, for then nobody needs to know.
func (n *instance) processEnded(ctx context.Context, node ids.NodeID) bool {
	select {
	case <-n.links.endedBy(node):
	case <-ctx.Done():
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, lockPatience)
	defer cancel()
	address := n.roster.others()[node]
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		nc, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if errors.Is(err, unix.ECONNREFUSED) {
			return true
		}
		if err == nil {
			_ = nc.Close()
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return false
		}
	}
}

func (n *instance) releaseLocksOf(ctx context.Context, m views.Member) {
	op := namespace.ReleaseNode{Node: m.Node, Incarnation: m.Incarnation}
	if _, err := n.engine.Submit(ctx, ids.Namespace, op.Encode()); err != nil && ctx.Err() == nil {
		n.log.Warn("the locks of a node that is gone were not released", "gone", m.Node, "reason", err)
	}
}

// lockTaken ends a life of the node: it was silent for so long that another one took a lock from it. Its programs do not know that, and
// would write to what somebody else has now. So whatever they have open is dead, as after a crash, and what they wrote last is not sent again.
type lockTaken struct{ by ids.NodeID }

func (e *lockTaken) Error() string {
	return fmt.Sprintf("this node did not answer for long, and node %d took a lock from it: its programs must open their files anew", e.by)
}

// freeLocks gives up what programs had locked in former lives of the node: their files are dead.
func (n *instance) freeLocks(ctx context.Context) error {
	op := namespace.ReleaseNode{Node: n.cfg.ID, Incarnation: n.data.Incarnation}
	_, err := n.engine.Submit(ctx, ids.Namespace, op.Encode())
	return err
}

// heedLocks notices that a lock was taken from a program here. The engine calls it while it steps, and before it sends anything again (G14).
func (n *instance) heedLocks(sub ids.Subgroup, origin ids.NodeID, _ hlc.Timestamp, op []byte) {
	if sub != ids.Namespace {
		return
	}
	if from, incarnation, ok := namespace.TakesLocks(op, origin); ok && from == n.cfg.ID && incarnation >= n.mountedIn {
		n.engine.Abandon(&lockTaken{by: origin})
	}
}
