package node

import (
	"context"

	"dfs/internal/node/config"
	"dfs/internal/node/replicas"
	"dfs/internal/streams/hub"
)

// openHub creates the hub of the streams, and attaches every replica to it. The root group's engine
// must not have started.
func (n *instance) openHub() {
	n.hub = hub.New(hub.Config{
		Self: n.cfg.ID, Incarnation: n.data.Incarnation, Shards: n.data.Shards, Router: n.router, Logger: n.log,
	})
	n.hub.Attach(n.root) // it stops together with the hub
	n.host.OnStart(func(r *replicas.Replica) func(context.Context) {
		detach := n.hub.Attach(r.Replica)
		return func(ctx context.Context) {
			<-ctx.Done()
			detach()
		}
	})
}

// streamBuffers returns the memory to allow for the hub's buffers. They turn over quickly, so the Go
// collector needs as much again to run at its usual pace.
func streamBuffers(h *hub.Hub) config.Size {
	const step = 16 << 20 // each adjustment of the limit stops the world
	return config.Size(2 * h.BufferedBytes() / step * step)
}
