package node

import (
	"context"
	"slices"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/clients"
	"dfs/internal/node/rebalance"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/registry"
	"dfs/shards/router"
)

// cluster implements fsstore.Cluster for a node.
type cluster struct {
	root        *shards.Node
	router      *router.Router
	registry    *registry.Client
	clients     *clients.Server
	missingFor  func(node ids.NodeID, d time.Duration) bool
	lockGrace   time.Duration // Config.LockGrace
	orphanGrace time.Duration // see orphanGracePeriod
	placement   *rebalance.Controller
}

// Silent reports whether a node or a client has been missing for long enough to revoke its locks.
func (c *cluster) Silent(node ids.NodeID) bool {
	return c.missingFor(node, c.lockGrace) || c.clients.Silent(node)
}

// Members returns the nodes and the mounted clients, in ascending order.
func (c *cluster) Members() []ids.NodeID { return append(c.nodes(), c.clients.Members()...) }

// Absent returns the configured nodes and the clients that are mounted or expired. It includes the
// members, so that a mount which has just returned is in at least one of the two lists.
func (c *cluster) Absent() []ids.NodeID { return append(c.root.Members(), c.clients.Attached()...) }

// nodes returns the configured nodes, except those that are stranded or have been missing for
// longer than the orphan grace period.
func (c *cluster) nodes() []ids.NodeID {
	return slices.DeleteFunc(c.root.Members(), func(node ids.NodeID) bool {
		return c.missingFor(node, c.orphanGrace) || c.root.Disks().Stranded(node)
	})
}

// NamespaceShards returns the shards for single small files.
func (c *cluster) NamespaceShards() []ids.Subgroup { return c.placement.NamespaceShards() }

// PreferredShards returns the shards for new files.
func (c *cluster) PreferredShards() []ids.Subgroup { return c.placement.PreferredShards() }

// RoomyShards returns the shards for the bytes of large files.
func (c *cluster) RoomyShards() [][]ids.Subgroup { return c.placement.RoomyShards() }

// Capacity returns the space of the cluster.
func (c *cluster) Capacity() shards.Capacity { return c.placement.Capacity() }

// Fence records a fence in the registry, and then applies it to the groups that exist. A mount that
// learns of a later group learns of the fence with it (router.Routes.Fenced).
func (c *cluster) Fence(ctx context.Context, node ids.NodeID, incarnation uint32) error {
	err := registry.Fences{Client: c.registry}.Raise(ctx, group.Fence{Origin: node, Mount: incarnation})
	if err == nil {
		err = c.placement.RefreshRoutes(ctx)
	}
	if err != nil {
		return errs.Wrap(errs.KindOf(err), err, "record the fence of node %d", node)
	}
	return c.router.Fence(ctx, node, incarnation)
}
