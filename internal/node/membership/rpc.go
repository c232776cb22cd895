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
	"dfs/internal/rpc"
)

// The requests that do not use the links between nodes, because their senders may have none. Each
// takes a TLS connection of its own.
const (
	// joinMethod admits a new node. Its token is all that authenticates it.
	joinMethod rpc.Method[identity.JoinRequest, identity.JoinReply] = "join"
	// leaveMethod removes the sender from the configuration.
	leaveMethod rpc.Method[rpc.None, rpc.None] = "leave"
	// checkMethod confirms that the sender is a member, or fails with errs.NotFound. The sender may
	// pass on the address at which it dials each node.
	checkMethod rpc.Method[[]identity.Peer, rpc.None] = "check"
	// bindingMethod returns the channel binding of the receiver's link to the sender, or nil.
	bindingMethod rpc.Method[rpc.None, []byte] = "binding"
)

// Message size limits in bytes.
const (
	maxJoinRequest = 16 << 10
	maxMessage     = 256 << 10 // can list every node
)

// RequestRemoval asks a peer to remove this node from the configuration. A removed node never sees
// the view that excludes it, so only a peer can confirm the removal. The request is retried because
// a concurrent view change may preempt it.
func (m *Manager) RequestRemoval(ctx context.Context) (err error) {
	const rounds = 5
	for range rounds {
		err = callAnyPeer(ctx, m, leaveMethod, rpc.None{})
		if errs.KindOf(err) != errs.Unavailable || ctx.Err() != nil {
			return err
		}
	}
	return err
}

// callAnyPeer sends req to each peer in turn until one succeeds.
func callAnyPeer[Req any](ctx context.Context, m *Manager, method rpc.Method[Req, rpc.None], req Req) error {
	others := m.roster.Others()
	var all []error
	for _, id := range slices.Sorted(maps.Keys(others)) {
		err := callPeer(ctx, m.creds, id, others[id], method, req)
		if err == nil {
			return nil
		}
		all = append(all, errs.Wrap(errs.KindOf(err), err, "request to node %d", id))
	}
	return errors.Join(all...)
}

// callPeer sends req to a node over a new connection. It fails with errs.Unavailable if the node is
// unreachable.
func callPeer[Req any](
	ctx context.Context, creds *identity.Credentials, id ids.NodeID, address string,
	method rpc.Method[Req, rpc.None], req Req,
) error {
	return withPeer(ctx, creds, id, address, func(ctx context.Context, nc net.Conn) error {
		_, err := method.Call(ctx, rpc.Over(nc, maxMessage), req)
		return err
	})
}

// withPeer is callPeer for a function that makes the request.
func withPeer(
	ctx context.Context, creds *identity.Credentials, id ids.NodeID, address string,
	call func(context.Context, net.Conn) error,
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
	err = call(ctx, secured)
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "remote error" {
		return errs.Wrap(errs.AccessDenied, err, "node %d does not accept this node's certificate (see its log)", id)
	}
	return err
}
