package node

import (
	"context"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/node/clients"
	"dfs/internal/node/replicas"
	"dfs/internal/streams/hub"
	"dfs/internal/streams/object"
	"dfs/internal/streams/session"
	"dfs/internal/streams/socket"
)

// openHub creates the hub of the streams, and attaches every replica to it. The root group's engine
// must not have started.
func (n *instance) openHub() {
	n.hub = hub.New(hub.Config{
		Self: n.cfg.ID, Incarnation: n.data.Incarnation, Shards: n.data.Shards, Router: n.router, Logger: n.log,
		CheckTime: func(t hlc.Timestamp) error {
			return hint.Add(n.clock.Check(t, false), "see dfs clock; name the state by its version")
		},
	})
	n.api.hub = n.hub
	n.hub.Attach(n.root) // it stops together with the hub
	n.host.OnStart(func(r *replicas.Replica) func(context.Context) {
		detach := n.hub.Attach(r.Replica)
		return func(ctx context.Context) {
			<-ctx.Done()
			detach()
		}
	})
}

// serveStreams opens the socket on which other processes get sessions, once the node serves.
func (n *instance) serveStreams() error {
	server, err := socket.Serve(n.data.Path, n.dialStreams)
	if err == nil {
		n.cleanup.push("socket for streams", server.Close)
	}
	return err
}

// dialStreams is the session.Dialer for other processes.
func (n *instance) dialStreams(ctx context.Context, handler session.Handler) (session.Session, error) {
	if phase, _ := n.api.gate.currentPhase(); phase != control.Serving {
		return nil, errs.New(errs.Unavailable, "node %d is not serving: %s", n.cfg.ID, phase)
	}
	return n.hub.Dial(ctx, handler)
}

// serveProgram gives a client a session that is confined to its grant, and that nobody can call.
func (n *instance) serveProgram(ctx context.Context, p clients.Program) {
	socket.ServeConn(ctx, p.Stream, func(ctx context.Context, _ session.Handler) (session.Session, error) {
		s, err := n.dialStreams(ctx, nil)
		if err != nil {
			return nil, err
		}
		return object.Confine(s, object.Rights{
			Client: p.Client, Objects: p.Grant.Objects, ReadOnly: p.Grant.ReadOnly, Check: p.Check,
			Admit: p.Admit, Wasted: p.Wasted,
		}), nil
	})
}

// streamBuffers returns the memory to allow for the hub's buffers. They turn over quickly, so the
// Go collector needs as much again to run at its usual pace.
func streamBuffers(h *hub.Hub) config.Size {
	const step = 16 << 20 // each adjustment of the limit stops the world
	return config.Size(2 * h.BufferedBytes() / step * step)
}
