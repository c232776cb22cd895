package membership

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
)

// diagnosePeriod is how often a node asks its disconnected peers why there is no link.
const diagnosePeriod = 5 * time.Second

// dialBackWait is the time within which a running peer is expected to dial this node.
const dialBackWait = 500 * time.Millisecond

// maxDiagnosePeriod limits the backoff while peers keep reporting that this node was removed.
const maxDiagnosePeriod = 5 * time.Minute

// diagnoseLoop periodically finds out why peers are not connected, until ctx ends. Links are dialed
// by the lower node ID, so a node that was removed or has changed its address would otherwise see
// only silence. If checkRemoved confirms a removal, the loop reports it on m.removed and returns.
func (m *Manager) diagnoseLoop(ctx context.Context) {
	period := diagnosePeriod
	for tasks.Sleep(ctx, period) {
		removed, changed := m.diagnoseLinks(ctx)
		if err := checkRemoved(m.cfg.ID, m.roster.All(), removed); err != nil {
			m.reportRemoval(err)
			return
		}
		if len(removed) > 0 && !changed { // back off: each request adds a line to the peer's log
			period = min(2*period, maxDiagnosePeriod)
		} else {
			period = diagnosePeriod
		}
	}
}

// diagnoseLinks queries every disconnected peer and records the reason. It returns the peers that
// report this node as removed, and whether any reason changed.
func (m *Manager) diagnoseLinks(ctx context.Context) (removed []ids.NodeID, changed bool) {
	others := m.roster.Others()
	for _, id := range slices.Sorted(maps.Keys(others)) {
		if m.links.connected(id) {
			continue
		}
		err := callPeer(ctx, m.creds, id, others[id], checkMethod, nil)
		if errs.KindOf(err) == errs.AccessDenied {
			m.keys.Doubt()
		}
		reason := fmt.Sprintf("node %d rejects this node: %v", id, err)
		switch kind := errs.KindOf(err); {
		case kind == errs.NotFound:
			removed = append(removed, id)
		case id > m.cfg.ID:
			continue // this node dials, so the handshake gives the reason
		case err == nil:
			announce(ctx, m.creds, m.roster, identity.Peer{Node: id, Addr: others[id]}) // it may have missed a move
			if !tasks.Sleep(ctx, dialBackWait) || m.links.heardRecently(id) {
				continue // the peer just restarted, or its handshake gave the reason
			}
			reason = m.unreachableReason()
		case kind != errs.AccessDenied:
			continue // the peer is down
		}
		if m.links.recordRefusal(id, reason) {
			changed = true
			m.log.Warn("no connection", "peer", id, "reason", reason)
		}
	}
	return removed, changed
}

// checkRemoved returns a NotMemberError if enough peers report that this node was removed. Each
// reporter speaks for a quorum (see admission.checkMembership), but a mistaken "dfs node recover"
// can split a cluster into two that both have one. The node therefore keeps running while the nodes
// that do not report its removal form a majority.
func checkRemoved(self ids.NodeID, nodes []identity.Peer, reporters []ids.NodeID) error {
	if rest := len(nodes) - len(reporters); len(reporters) == 0 || rest > len(nodes)/2 {
		return nil
	}
	return datadir.NewNotMemberError("node %d was removed from the cluster, according to %s",
		self, ids.Names(reporters))
}

// unreachableReason explains why running peers that accept this node do not connect to it.
func (m *Manager) unreachableReason() string {
	return cmp.Or(m.UnannouncedMove(), fmt.Sprintf(
		"peers cannot connect to this node at %s: check the firewall and the listen address",
		m.roster.Address(m.cfg.ID)))
}

// UnannouncedMove says what to do if the cluster has another address for this node than its
// configuration, and otherwise returns "".
func (m *Manager) UnannouncedMove() string {
	known := m.roster.Address(m.cfg.ID)
	actual := m.cfg.Advertised()
	if known == "" || known == actual || config.CheckDialable(actual) != nil {
		return ""
	}
	return fmt.Sprintf("peers dial this node at %s, but it listens on %s: "+
		"change that back, or run on another node: dfs node move %d %s", known, actual, m.cfg.ID, actual)
}
