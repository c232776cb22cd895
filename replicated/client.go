package replicated

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/client/caller"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/lograte"
	"dfs/internal/node/membership"
)

// ClientConfig configures [Dial].
type ClientConfig struct {
	// Dir holds the client's key and the addresses of the nodes, in a few small files. Dial creates it
	// if necessary. One program at a time can use it.
	Dir string
	// Token comes from [Node.ClientToken], or from dfs token create --client --objects. It admits one
	// Dir. Afterwards it may be left out, and may have expired. Another token replaces the credentials.
	Token string
	// Addresses are the host:port of nodes to try before those that the client knows; default none.
	Addresses []string
	// Logger receives the log of the client and its objects. By default nothing is logged.
	Logger *slog.Logger
}

// Dial connects a program that runs no node to a cluster, over TLS, and waits until a node with a quorum
// accepts it. ctx limits only the call. The program can open the objects that its token names with
// [Options.Client], call them and watch them. All else fails with [ErrDenied].
//
// If its node fails, is silent for two seconds or loses its quorum, the client continues at another, and
// all guarantees hold. If it is revoked, the Node ends with ErrDenied, and updates that were under way
// may or may not have been executed.
//
// If the machines of the cluster are restored from snapshots, the Node ends with [ErrRolledBack], or the next Dial
// fails with it. The Dial after that accepts the older state.
//
// Dial fails with ErrDenied if the token is expired, revoked, used or not for objects, with [ErrInvalid]
// if it is damaged, and with [ErrBusy] if another program uses c.Dir.
func Dial(ctx context.Context, c ClientConfig) (_ *Node, err error) {
	defer func() { err = nodeError(ctx, "dial", err) }()
	if c.Dir == "" {
		return nil, errs.New(errs.Invalid, "ClientConfig.Dir is empty: name a directory for the client's key")
	}
	config := caller.Config(c)
	config.Logger = cmp.Or(lograte.Limit(c.Logger), slog.New(slog.DiscardHandler))
	remote, err := caller.Open(ctx, config)
	if err != nil {
		return nil, err
	}
	n := newNode(remote.Dial, c.Logger, remote.Close)
	go func() {
		select {
		case <-remote.Revoked():
			n.end(nodeError(context.Background(), "client", remote.Err()))
		case <-n.Done():
		}
	}()
	return n, nil
}

// errRemote refuses what a Node from Dial cannot do.
func errRemote(what string) error {
	return errs.New(errs.AccessDenied, "a program that has dialed the cluster cannot %s", what)
}

// A Grant says what the client with a token may do. The nodes enforce it.
type Grant struct {
	// Objects names from 1 to 64 objects, which need not exist yet. A * stands for any text, so "*" means
	// all objects. It never includes files or replicated servers.
	Objects []string
	// ReadOnly allows queries and watching, but no updates.
	ReadOnly bool
	// Expires is for how long the token can be redeemed, from a second to 30 days; default an hour. The
	// client then has access until it is revoked.
	Expires time.Duration
}

// ClientToken returns a token that admits one client to [Dial], like dfs token create --client --objects.
// Treat it as a password. It fails with [ErrInvalid] for a mistake in g or if the node stands alone, and
// with [ErrUnavailable] without a quorum.
func (n *Node) ClientToken(ctx context.Context, g Grant) (string, error) {
	if len(g.Objects) == 0 {
		return "", callError(ctx, "client token", errs.New(errs.Invalid, `Grant.Objects is empty; "*" means all`))
	}
	reply, err := command(ctx, n, control.CreateClientToken, control.ClientTokenRequest{
		Lifetime: cmp.Or(g.Expires, membership.DefaultLifetime), ReadOnly: g.ReadOnly, Objects: g.Objects,
	})
	return reply.Token, memberError(ctx, "client token", err)
}

// Revoke makes a token unusable, and ends the access of the client that it has admitted, if any. No node
// accepts a request of that client once Revoke has returned. token is the token itself, or its ID in dfs
// token list. The cluster forgets a token a day after it has expired; Revoke then needs the token itself.
// It fails with [ErrNotFound], and with [ErrUnavailable] without a quorum.
func (n *Node) Revoke(ctx context.Context, token string) error {
	revoked, err := command(ctx, n, control.RevokeToken, token)
	if err == nil && revoked.UsedBy != 0 {
		_, err = command(ctx, n, control.RevokeClient, ids.ClientID(revoked.UsedBy))
	}
	return memberError(ctx, "revoke", err)
}
