package node

import (
	"cmp"
	"context"
	"errors"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/identity"
	"dfs/internal/index"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/clients"
	"dfs/internal/node/membership"
	"dfs/internal/rpc"
	"dfs/internal/streams/object"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/shards/gateway"
	"dfs/shards/registry"
	"dfs/shards/router"
	"dfs/views"
)

// clientBackend implements clients.Backend, and the commands for tokens and clients.
type clientBackend struct {
	*cluster
	server  *clients.Server
	members *membership.Manager
	holders *lockHolders
	api     *controlAPI
	guard   func(client ids.NodeID, incarnation, mount uint32, grant clientlink.Grant) gateway.Guard
	inView  atomic.Pointer[[]ids.NodeID] // nil before the first view
}

// openClients creates the server for client mounts, and makes them part of c.
func (n *instance) openClients(c *cluster) {
	n.clients = &clientBackend{cluster: c, members: n.members, holders: n.locks.holders, api: n.api, guard: n.newGuard}
	c.clients = clients.New(clients.Config{
		Self: n.cfg.ID, Cluster: n.cfg.Cluster, Trust: n.members.Trust, Shards: n.data.Shards,
		MaxSkew: time.Duration(n.cfg.MaxSkew), Registry: n.registry, Backend: n.clients,
		Clock: n.clock.Time, ClockReport: n.clock.Report, Logger: n.log, ServeProgram: n.serveProgram, Root: n.engine,
		Format: n.router.Format, Promised: n.data.Promised,
		Lookup: func(ctx context.Context, key string) ([]byte, error) { return registry.Lookup(ctx, n.root, key) },
	})
	n.members.ServeClients(c.clients)
	n.api.clients = n.clients
	n.clients.server = c.clients
}

func (b *clientBackend) onView(v views.View) {
	nodes := make([]ids.NodeID, len(v.Members))
	for i, m := range v.Members {
		nodes[i] = m.Node
	}
	b.inView.Store(&nodes)
}

// View implements clients.Backend.
func (b *clientBackend) View() clients.View {
	v := clients.View{Nodes: b.members.Nodes(), Members: b.nodes(), Silent: b.holders.silent(b.api.clock.Time())}
	v.Recovering = b.api.recovering.Load()
	if nodes := b.inView.Load(); nodes != nil {
		v.Serving = b.root.Serving()
		v.InView = *nodes
	}
	return v
}

// Placement implements clients.Backend.
func (b *clientBackend) Placement() ([]byte, <-chan struct{}) {
	m, changed := b.placement.Map()
	if m.Owner == nil {
		return nil, changed
	}
	return rpc.Marshal(m), changed
}

// Overview implements clients.Backend.
func (b *clientBackend) Overview(ctx context.Context) (*control.Overview, error) {
	return b.api.overview(ctx)
}

// Watch implements clients.Backend.
func (b *clientBackend) Watch(ctx context.Context, req mountcall.WatchRequest, root ids.Ino) (
	mountcall.WatchReply, error) {
	return b.api.watch(ctx, req, root)
}

// RefreshRoutes implements clients.Backend.
func (b *clientBackend) RefreshRoutes(ctx context.Context) error {
	return b.placement.RefreshRoutes(ctx)
}

// Accept implements clients.Backend.
func (b *clientBackend) Accept(
	client ids.NodeID, incarnation, mount uint32, grant clientlink.Grant, send func(*buffers.Ref),
) clients.Gateway {
	return b.router.Gateway().Accept(client, b.guard(client, incarnation, mount, grant), send)
}

// ReleaseLocks implements clients.Backend. It bypasses the mount's store, which would fence the
// client.
func (b *clientBackend) ReleaseLocks(ctx context.Context, client ids.NodeID, incarnation uint32) error {
	holder := namespace.Holder{Node: client, Incarnation: incarnation}
	for _, op := range []namespace.Op{locks.ReleaseNode(holder), namespace.EndHolding{Holder: holder}} {
		call, err := b.router.Background().Submit(ctx, ids.Namespace, op.Encode(), nil, router.SubmitOptions{})
		if err == nil {
			_, err = call.Wait(ctx)
		}
		if err != nil {
			return err
		}
	}
	return b.router.Sync(ctx, ids.Namespace)
}

// addClientCommands adds the handlers of the commands for tokens and clients.
func (c *controlAPI) addClientCommands(mux rpc.Mux) {
	control.CreateToken.Handle(mux, func(ctx context.Context, req control.TokenRequest) (control.NewToken, error) {
		token, err := c.members.CreateToken(req)
		return control.NewToken{Token: token, Unlisted: err == nil && !c.clients.recordJoinToken(ctx, token)}, err
	})
	control.CreateClientToken.Handle(mux, func(
		ctx context.Context, r control.ClientTokenRequest,
	) (control.NewToken, error) {
		token, err := c.clients.createClientToken(ctx, r)
		return control.NewToken{Token: token}, c.members.WrapTimeout(ctx, err)
	})
	control.ListTokens.Handle(mux, func(ctx context.Context, _ rpc.None) ([]control.Token, error) {
		all, err := c.clients.server.Tokens(ctx)
		return all, c.members.WrapTimeout(ctx, err)
	})
	control.RevokeToken.Handle(mux, func(ctx context.Context, token string) (control.Token, error) {
		revoked, err := c.clients.server.RevokeToken(ctx, token)
		return revoked, c.members.WrapTimeout(ctx, err)
	})
	control.ListClients.Handle(mux, func(ctx context.Context, _ rpc.None) ([]control.Client, error) {
		all, err := c.clients.server.Clients(ctx)
		return all, c.members.WrapTimeout(ctx, err)
	})
	control.RevokeClient.Handle(mux, func(ctx context.Context, client ids.NodeID) (none rpc.None, _ error) {
		return none, c.members.WrapTimeout(ctx, c.clients.server.Revoke(ctx, client))
	})
}

// recordJoinToken reports whether it has added a join token to the list. The token is valid in any
// case, so that it can be created without a quorum.
func (b *clientBackend) recordJoinToken(ctx context.Context, text string) bool {
	t, err := identity.ParseToken(text)
	return err == nil && b.root.Serving() && b.server.RecordToken(ctx, t, clientlink.Grant{}) == nil
}

func (b *clientBackend) createClientToken(ctx context.Context, req control.ClientTokenRequest) (string, error) {
	if err := object.CheckPatterns(req.Objects); err != nil {
		return "", err
	}
	if len(req.Objects) > 0 && req.Path != "" {
		return "", errs.New(errs.Invalid, "a token is either for objects or for a directory")
	}
	if req.Issuer && (len(req.Objects) > 0 || req.ReadOnly) {
		return "", errs.New(errs.Invalid, "an issuer token is neither read-only nor for objects")
	}
	t, err := b.members.NewClientToken(req.Lifetime, req.Issuer)
	if err != nil {
		return "", err
	}
	grant, err := b.Confine(ctx, clientlink.Grant{}, req.Path)
	if errors.Is(err, errs.NotFound) || errors.Is(err, errs.NotDirectory) {
		err = hint.Add(err, "name a directory in a mount on this machine, or give its path from the root of the filesystem")
	}
	if err != nil {
		return "", err
	}
	if req.Issuer {
		return t.Encode(), b.server.RecordIssuer(ctx, t, grant)
	}
	grant.ReadOnly = req.ReadOnly
	grant.Objects = req.Objects
	return t.Encode(), b.server.RecordToken(ctx, t, grant)
}

// NewToken implements clients.Backend.
func (b *clientBackend) NewToken(lifetime time.Duration) (identity.Token, error) {
	return b.members.NewClientToken(lifetime, false)
}

// Confine implements clients.Backend. It follows no symbolic links, and ".." does not lead out of within.
//
// Confine returns only once the directory is durable. A grant has just the inode number, and is stored in
// another group. If a power cut lost the mkdir and kept the grant, the next new directory would get the
// same number, and the client would see the files of another tenant.
func (b *clientBackend) Confine(ctx context.Context, within clientlink.Grant, dir string) (clientlink.Grant, error) {
	dir = path.Clean("/" + dir)
	if dir == "/" {
		return clientlink.Grant{Root: within.Root, Path: within.Path}, nil
	}
	if err := b.router.AwaitLatest(ctx, ids.Namespace); err != nil {
		return clientlink.Grant{}, err
	}
	names := b.router.At(index.NewScope(ctx), ids.Namespace, hlc.Latest) // Lookup reports failures
	ino := cmp.Or(within.Root, ids.RootIno)
	for name := range strings.SplitSeq(dir[1:], "/") {
		next, kind, err := namespace.Lookup(names, ino, name)
		if err == nil && kind != namespace.Directory {
			err = errs.NotDirectory
		}
		if err != nil {
			return clientlink.Grant{}, errs.Wrap(errs.KindOf(err), err, "%s in the filesystem", within.Path+dir)
		}
		ino = next
	}
	if err := b.router.SyncOwner(ctx, ids.Namespace, 0); err != nil {
		return clientlink.Grant{}, err
	}
	return clientlink.Grant{Root: ino, Path: within.Path + dir}, nil
}
