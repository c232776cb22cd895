package membership

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
)

// serveMembershipConn authenticates the peer and serves one membership request.
func (a *admission) serveMembershipConn(ctx context.Context, nc net.Conn) {
	var id ids.NodeID
	var reply any
	_ = nc.SetReadDeadline(time.Now().Add(messageTimeout))
	req, err := rpc.ReadRequest(nc, maxMessage)
	if err == nil { // after the request, or a connection could outlast the authority that has let it in
		id, err = a.creds.Identify(nc)
	}
	if err == nil {
		reply, err = a.requestsOf(id).Serve(ctx, req)
	}
	if err != nil {
		a.log.Warn("rejected a membership request", "peer", id, "reason", err)
	}
	_ = nc.SetWriteDeadline(time.Now().Add(messageTimeout))
	_ = rpc.Write(nc, rpc.Reply(reply, err)) // on failure the peer tries another node
}

// requestsOf returns the handlers for the requests of node id.
func (a *admission) requestsOf(id ids.NodeID) rpc.Mux {
	mux := rpc.Mux{}
	checkMethod.Handle(mux, func(ctx context.Context, addresses []identity.Peer) (none rpc.None, _ error) {
		err := a.checkMembership(ctx, id)
		if err == nil && len(addresses) > 0 {
			a.onAnnounce(ctx, addresses)
		}
		return none, err
	})
	a.handleDiagnosis(mux, id)
	bindingMethod.Handle(mux, func(context.Context, rpc.None) ([]byte, error) { return a.binding(id), nil })
	leaveMethod.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) {
		ctx, cancel := context.WithTimeout(ctx, reconfigureTimeout)
		defer cancel()
		if err := a.remove(ctx, id); err != nil && !errors.Is(err, errs.NotFound) {
			return none, err
		}
		a.log.Info("a node has left", "left", id)
		return none, nil
	})
	return mux
}

// checkMembership fails with errs.NotFound if id is not part of the cluster. That answer can shut
// the node down, and the local state may be stale, so it is given only after a read barrier.
// Without a quorum the error is errs.Unavailable.
func (a *admission) checkMembership(ctx context.Context, id ids.NodeID) error {
	// learners first: the node may be promoted concurrently
	known := func() bool { return a.isLearner(id) || a.isConfigured(id) }
	if known() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, messageTimeout)
	defer cancel()
	if err := a.refresh(ctx); err != nil {
		return errs.Wrap(errs.Unavailable, err, "node %d cannot determine the current membership", a.creds.Name.Node)
	}
	if known() {
		return nil
	}
	return errs.New(errs.NotFound, "node %d was removed from the cluster, according to node %d", id, a.creds.Name.Node)
}

// isLearner reports whether a node has been admitted but is not in the configuration yet.
func (a *admission) isLearner(node ids.NodeID) bool {
	return slices.ContainsFunc(a.learners(), func(p identity.Peer) bool { return p.Node == node })
}

// isJoining reports whether a node has claimed a token, and has not finished joining.
func (a *admission) isJoining(node ids.NodeID) bool {
	return slices.ContainsFunc(a.claims().open(), func(c claim) bool { return c.Node == node })
}

// remove removes a configured or a joining node. It fails with errs.NotFound if node is neither.
func (a *admission) remove(ctx context.Context, node ids.NodeID) error {
	joining := a.isJoining(node)
	if err := a.advanceClaims(ctx, closed, func(c claim) bool { return c.Node == node }); err != nil {
		return err
	}
	err := a.removeFromConfig(ctx, node)
	if joining && errors.Is(err, errs.NotFound) {
		return nil
	}
	return err
}

// removeFromConfig removes a node from the configuration, or fails with errs.NotFound.
func (a *admission) removeFromConfig(ctx context.Context, node ids.NodeID) error {
	var refused error
	err := a.reconfigure(ctx, func(now []identity.Peer) []identity.Peer {
		refused = nil
		is := func(p identity.Peer) bool { return p.Node == node }
		switch {
		case !slices.ContainsFunc(now, is):
			refused = errs.New(errs.NotFound, "the cluster has no node %d", node)
		case len(now) == 1:
			refused = errs.New(errs.NotPermitted, "node %d is the last node of the cluster", node)
		}
		rest := slices.DeleteFunc(slices.Clone(now), is)
		if refused == nil {
			refused = a.checkQuorum(rest)
		}
		if refused != nil {
			return now
		}
		return rest
	})
	if err == nil {
		err = refused
	}
	return err
}

// checkQuorum fails unless a majority of nodes is running. Proposing a configuration without a
// quorum would only interrupt the current view.
func (a *admission) checkQuorum(nodes []identity.Peer) error {
	var missing []ids.NodeID
	for _, p := range nodes {
		if !a.isRunning(p.Node) {
			missing = append(missing, p.Node)
		}
	}
	if len(nodes)-len(missing) > len(nodes)/2 {
		return nil
	}
	err := errs.New(errs.Unavailable, "the remaining %d nodes would have no quorum without %s",
		len(nodes), ids.Names(missing))
	return hint.Add(err, "start the stopped nodes first, or remove the dead ones: dfs node remove ID")
}
