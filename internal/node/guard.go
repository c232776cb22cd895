package node

import (
	"context"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/fs/guard"
	"dfs/internal/host/config"
	"dfs/internal/leaf/ids"
	"dfs/shards/gateway"
)

// newGuard returns the authorization of one connection of a client.
func (n *instance) newGuard(client ids.NodeID, incarnation, mount uint32, grant clientlink.Grant) gateway.Guard {
	return guard.New(guard.Config{
		Client: client, Incarnation: incarnation, Mount: mount, ReadOnly: grant.ReadOnly, Root: grant.Root,
		Manager: grant.Manager, Tenant: grant.IsTenant(),
		State: n.router, Shards: n.data.Shards,
		Fence: func(ctx context.Context, holder ids.NodeID, incarnation uint32) error {
			return n.clients.server.FenceSilent(ctx, client, holder, incarnation)
		},
		NoLeases:  n.cfg.Leases == config.NoLeases,
		WriteBack: n.cfg.Leases == config.WriteBack,
		Format:    n.router.Format,
		Stalled:   n.router.Stalled,
		GroupDown: func() bool {
			m, _ := n.placement.Map()
			return m.AnyDown()
		},
		Now: func() time.Time { return n.clock.Now().Time() }, MaxSkew: time.Duration(n.cfg.MaxSkew),
	})
}
