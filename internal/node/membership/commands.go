package membership

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// DefaultLifetime is the default validity period of a join token.
const DefaultLifetime = time.Hour

// CreateToken handles control.CreateToken.
func (m *Manager) CreateToken(req control.TokenRequest) (string, error) {
	if m.standalone() {
		return "", errStandalone(m.cfg)
	}
	if req.Replace != 0 {
		if err := m.CheckReplacement(req.Replace); err != nil {
			return "", err
		}
	} else if m.list != nil { // those on the list would not ask the new node before they found a cluster (ND21)
		return "", hint.Add(errs.New(errs.NotPermitted, "the nodes of this cluster come from a list of addresses"),
			"add the new address to Config.Peers in every program, and restart them one at a time")
	}
	token, err := m.admission.newToken(req.Lifetime, req.Replace)
	if err == nil {
		m.log.Info("created a join token",
			"expires", m.clock.Time().Add(req.Lifetime).UTC().Format(time.RFC3339), "replaces", req.Replace)
	}
	return token, err
}

// CheckReplacement fails unless CreateToken would make a token that replaces node.
func (m *Manager) CheckReplacement(node ids.NodeID) error {
	if m.standalone() {
		return errStandalone(m.cfg)
	}
	return m.checkDown(node, "stop it, or wait until it is gone")
}

// errStandalone is the error of a standalone node for a request that concerns other nodes or clients.
func errStandalone(c config.Config) error {
	return hint.Add(errs.New(errs.NotSupported, "this node is standalone, and has no address for other nodes or clients"),
		"stop it, and make it the first node of a cluster: dfs init --data %s --listen HOST:PORT --mount %s",
		hint.Quote(c.Data), hint.Quote(cmp.Or(c.Mount, "DIR")))
}

// checkDown fails unless node is part of the cluster and disconnected. next is the hint to give if
// it is running.
func (m *Manager) checkDown(node ids.NodeID, next string) error {
	if node != m.cfg.ID && !m.admission.isConfigured(node) && !m.admission.isJoining(node) {
		return hint.Add(errs.New(errs.NotFound, "the cluster has no node %d", node), "dfs status --data %s",
			hint.Quote(m.cfg.Data))
	}
	if node == m.cfg.ID || m.links.connected(node) {
		return hint.Add(errs.New(errs.Busy, "node %d is running", node), "%s", next)
	}
	return nil
}

// CheckRemoval fails if RemovePeer would at present.
func (m *Manager) CheckRemoval(node ids.NodeID, force bool, groups Groups) error {
	if err := m.mayRemove(node, force, groups); err != nil {
		return err
	}
	return m.admission.checkQuorum(m.without(node))
}

// mayRemove makes the checks of a removal that need no view.
func (m *Manager) mayRemove(node ids.NodeID, force bool, groups Groups) error {
	if m.standalone() {
		return errStandalone(m.cfg)
	}
	if node == m.cfg.ID { // it would never learn the outcome
		err := errs.New(errs.NotPermitted, "node %d cannot remove itself", node)
		return hint.Add(err, "dfs node leave --data %s", hint.Quote(m.cfg.Data))
	}
	err := m.checkDown(node, "on that machine: dfs node leave   (or here: --force, if it must not be trusted any more)")
	switch {
	case force && errors.Is(err, errs.Busy):
		return nil
	case force || err != nil:
		return err
	}
	return groups.CheckRemoval(node, false)
}

// without returns the configured nodes but one.
func (m *Manager) without(node ids.NodeID) []identity.Peer {
	return slices.DeleteFunc(m.roster.All(), func(p identity.Peer) bool { return p.Node == node })
}

// RemovePeer handles control.RemoveNode.
func (m *Manager) RemovePeer(ctx context.Context, req control.RemoveRequest, groups Groups) error {
	if err := m.mayRemove(req.Node, req.Force, groups); err != nil {
		return err
	}
	return m.remove(ctx, req.Node)
}

func (m *Manager) remove(ctx context.Context, node ids.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, reconfigureTimeout)
	defer cancel()
	if err := m.admission.remove(ctx, node); err != nil {
		return err
	}
	m.log.Info("removed a node", "removed", node)
	return nil
}

// removeForced removes the nodes that dfs node recover has declared lost, as soon as there is a quorum.
// Only that lets a replica take over without their changes, so they cannot return and discard those.
//
// If one of them is running, the operator was wrong, and it may have accepted changes since. Then it
// removes no more.
func (m *Manager) removeForced(ctx context.Context) {
	if len(m.forced) == 0 {
		return
	}
	for {
		left := slices.DeleteFunc(slices.Clone(m.forced), func(n ids.NodeID) bool { return !m.admission.isConfigured(n) })
		if len(left) == 0 {
			break
		}
		if m.engine.Serving() {
			if i := slices.IndexFunc(left, m.links.connected); i >= 0 {
				m.log.Warn("a node that dfs node recover has declared lost is running; calling off the removal",
					"running", left[i], "kept", left)
				break
			}
			if err := m.remove(ctx, left[0]); err != nil {
				m.log.Warn("failed to remove a lost node; retrying", "peer", left[0], "reason", err)
			}
		}
		if !tasks.Sleep(ctx, promoteRetryDelay) {
			return
		}
	}
	if err := m.data.ClearForced(); err != nil {
		m.log.Error("failed to note that the lost nodes are removed", "err", err)
	}
}

// CheckLeave fails if this node cannot leave at present, or should not unless force is set.
func (m *Manager) CheckLeave(ctx context.Context, force bool, groups Groups) error {
	if m.standalone() {
		return errStandalone(m.cfg)
	}
	if len(m.roster.All()) < 2 {
		err := errs.New(errs.NotPermitted, "node %d is the last node of the cluster", m.cfg.ID)
		return hint.Add(err, "stop it instead; its data directory holds the only copy of the files")
	}
	if err := m.CheckCanLeave(ctx); err != nil || force || m.isLeaving() {
		return err
	}
	return groups.CheckRemoval(m.cfg.ID, true)
}

// PrepareLeave calls CheckLeave and, unless force is set, drains this node's data. If moving is true,
// the drain is unfinished and the client must repeat its request.
func (m *Manager) PrepareLeave(ctx context.Context, force bool, groups Groups) (moving bool, err error) {
	if !force {
		m.leaveRequested.Store(true)
		defer m.leaveRequested.Store(true)
	}
	if err := m.CheckLeave(ctx, force, groups); err != nil || force {
		return false, err
	}
	done, err := m.drain(ctx, groups)
	return !done, err
}

// CheckCanLeave fails if the remaining nodes would have no quorum, or if none responds.
func (m *Manager) CheckCanLeave(ctx context.Context) error {
	if err := m.admission.checkQuorum(m.without(m.cfg.ID)); err != nil {
		return err
	}
	return callAnyPeer(ctx, m, checkMethod, nil)
}

// MoveNode handles control.MoveNode.
func (m *Manager) MoveNode(ctx context.Context, req control.MoveRequest) (control.MoveReply, error) {
	if m.standalone() {
		return control.MoveReply{}, errStandalone(m.cfg)
	}
	return m.mover.move(ctx, identity.Peer{Node: req.Node, Addr: req.Address})
}
