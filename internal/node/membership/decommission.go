package membership

import (
	"context"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// A node drains its data before it leaves. It marks itself as leaving
// in the configuration and keeps serving while other nodes take over its replicas. The
// client must keep repeating its request: if it stops, or the node restarts, the drain is canceled.
const (
	drainPollPeriod     = 50 * time.Millisecond
	drainWait           = 2 * time.Second         // longest wait within one request
	drainAbandonedAfter = 2 * control.LongTimeout // time without a request
)

// Groups tells what the removal of a node means for the groups of the cluster.
type Groups interface {
	// CheckRemoval fails if data would be lost or would not fit. drains says that it moves first.
	CheckRemoval(node ids.NodeID, drains bool) error
	// Losses describes what the cluster would lose, or have to wait for, without the node.
	Losses(ctx context.Context, node ids.NodeID) ([]string, error)
	// Holds reports whether this node has replicas that must move before it leaves.
	Holds() bool
}

// drain starts draining if necessary, and reports whether the drain was already complete. If not,
// it waits up to drainWait and returns false even on completion, so that the node leaves only if
// the client is still there to ask again.
func (m *Manager) drain(ctx context.Context, groups Groups) (done bool, err error) {
	if !m.isLeaving() {
		if err := m.setLeaving(ctx, true); err != nil {
			return false, err
		}
	}
	for began, first := time.Now(), true; time.Since(began) < drainWait; first = false {
		if m.engine.Serving() && !groups.Holds() {
			return first, nil
		}
		if !tasks.Sleep(ctx, drainPollPeriod) {
			return false, errs.New(errs.Unavailable, "the node has not finished draining its data")
		}
	}
	return false, nil
}

// isLeaving returns this node's Leaving flag in the configuration.
func (m *Manager) isLeaving() bool {
	is := func(p identity.Peer) bool { return p.Node == m.cfg.ID && p.Leaving }
	return slices.ContainsFunc(m.roster.All(), is)
}

// setLeaving sets this node's Leaving flag in the configuration.
func (m *Manager) setLeaving(ctx context.Context, leaving bool) error {
	return m.reconfigure(ctx, func(now []identity.Peer) []identity.Peer {
		now = slices.Clone(now)
		for i := range now {
			if now[i].Node == m.cfg.ID {
				now[i].Leaving = leaving
			}
		}
		return now
	})
}

// cancelAbandonedDrain clears the Leaving flag if no leave request has arrived since the previous
// call.
func (m *Manager) cancelAbandonedDrain(ctx context.Context) {
	if m.leaveRequested.Swap(false) || !m.isLeaving() {
		return
	}
	m.log.Info("the leave request was abandoned; this node stays in the cluster")
	if err := m.setLeaving(ctx, false); err != nil && ctx.Err() == nil {
		m.log.Warn("failed to cancel the drain", "err", err)
	}
}
