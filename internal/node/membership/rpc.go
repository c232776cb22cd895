package membership

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"

	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// RequestRemoval asks a peer to remove this node from the configuration. A removed node never sees
// the view that excludes it, so only a peer can confirm the removal. The request is retried because
// a concurrent view change may preempt it.
func (m *Manager) RequestRemoval(ctx context.Context) (err error) {
	const rounds = 5
	for range rounds {
		err = m.callAnyPeer(ctx, identity.MembershipRequest{Format: identity.Format, Leave: true})
		if errs.KindOf(err) != errs.Unavailable || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// callAnyPeer sends req to each peer in turn until one succeeds.
func (m *Manager) callAnyPeer(ctx context.Context, req identity.MembershipRequest) error {
	others := m.roster.Others()
	var all []error
	for _, id := range slices.Sorted(maps.Keys(others)) {
		err := callPeer(ctx, m.creds, id, others[id], req)
		if err == nil {
			return nil
		}
		all = append(all, errs.Wrap(errs.KindOf(err), err, "request to node %d", id))
	}
	return errors.Join(all...)
}

// callPeer sends req to a node over a new connection. It fails with errs.Unavailable if the node is
// unreachable.
func callPeer(
	ctx context.Context, creds *identity.Credentials, id ids.NodeID, address string, req identity.MembershipRequest,
) error {
	ctx, cancel := context.WithTimeout(ctx, reconfigureTimeout)
	defer cancel()
	var d net.Dialer
	nc, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return errs.Wrap(errs.Unavailable, err, "connect")
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	secured, err := creds.DialMembership(ctx, nc, id)
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "TLS handshake")
	}
	if err := identity.WriteMessage(secured, req); err != nil {
		return err
	}
	resp, err := identity.ReadResponse(secured)
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "remote error" {
		return errs.Wrap(errs.AccessDenied, err, "node %d does not accept this node's certificate (see its log)", id)
	}
	if err != nil {
		return err
	}
	return resp.Err()
}
