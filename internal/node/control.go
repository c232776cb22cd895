package node

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fs/changefeed"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/clock"
	"dfs/internal/node/datadir"
	"dfs/internal/node/maintenance"
	"dfs/internal/node/membership"
	"dfs/internal/node/rebalance"
	"dfs/internal/node/replicas"
	"dfs/internal/streams/hub"
	"dfs/shards"
)

// controlAPI serves the control socket by dispatching each command to a component. It starts before
// recovery, so that a starting node can report its status and be stopped.
type controlAPI struct {
	cfg     Config
	program string // see Options.Program
	clock   *clock.Clock
	started time.Time
	data    *datadir.Dir
	members *membership.Manager
	gate    *requestGate
	log     *slog.Logger

	// recovering is set until the gap after dfs node recover is recorded. History would lack it before.
	recovering atomic.Bool

	stop    context.CancelFunc    // starts a graceful shutdown
	leaves  chan lifecycleRequest // received by instance.supervise
	reloads chan lifecycleRequest // received by instance.supervise

	// These are set during recovery. Only requests that have passed the gate may use them.
	storage *storage
	engine  *shards.Node
	feed    *changefeed.Feed
	clients *clientBackend
	tasks   *maintenance.Tasks
	host    *replicas.Host
	hub     *hub.Hub

	placement   *rebalance.Controller
	clockKeeper *clockKeeper
}

// handle serves one request from the control socket.
func (c *controlAPI) handle(ctx context.Context, req control.Request) (control.Response, error) {
	if req.Command == control.CommandStop {
		c.stop()
	}
	ctx, release, ok := c.gate.enter(ctx)
	defer release()
	if !ok && req.Command != control.CommandStatus && req.Command != control.CommandStop {
		return control.Response{}, hint.Add(errs.New(errs.Unavailable, "the node is starting or stopping"),
			"try again when it serves: dfs status")
	}
	switch req.Command {
	case control.CommandToken, control.CommandClientToken, control.CommandTokens, control.CommandRevokeToken,
		control.CommandClients, control.CommandRevokeClient:
		return c.clients.handle(ctx, req)
	case control.CommandRemove:
		return control.Response{}, c.members.RemovePeer(ctx, req, c.placement)
	case control.CommandLosses:
		return c.losses(ctx, req)
	case control.CommandMove:
		return c.members.MoveNode(ctx, req)
	case control.CommandLeave:
		moving, err := c.members.PrepareLeave(ctx, req.Force, c.placement)
		if err == nil && !moving {
			err = c.leave(ctx)
		}
		return control.Response{Moving: moving}, err
	case control.CommandReplicas:
		return control.Response{}, c.members.WrapTimeout(ctx, c.placement.SetReplicas(ctx, req.Replicas, req.Force))
	case control.CommandReload:
		return control.Response{}, c.reload(ctx)
	case control.CommandCompare:
		return c.compare(ctx, req), nil
	case control.CommandAcceptClock:
		c.clockKeeper.accept()
	case control.CommandScrub:
		return c.scrub(ctx, req)
	case control.CommandRetain, control.CommandBudget, control.CommandHistory:
		resp, err := c.handleRouted(ctx, req)
		return resp, c.explain(ctx, err)
	}
	st, err := c.status(ctx)
	if err != nil {
		return control.Response{}, err
	}
	return control.Response{Status: st}, nil
}

// losses handles control.CommandLosses.
func (c *controlAPI) losses(ctx context.Context, req control.Request) (resp control.Response, err error) {
	switch {
	case req.Node == 0:
		err = c.members.CheckLeave(ctx, req.Force, c.placement)
	case req.Replace:
		err = c.members.CheckReplacement(req.Node)
	default:
		err = c.members.CheckRemoval(req.Node, req.Force, c.placement)
	}
	if drains := req.Node == 0 && !req.Force; err == nil && !drains {
		resp.Losses, err = c.placement.Losses(ctx, cmp.Or(req.Node, c.cfg.ID))
	}
	return resp, c.members.WrapTimeout(ctx, err)
}

// handleRouted serves the commands that need the groups which hold the files.
func (c *controlAPI) handleRouted(ctx context.Context, req control.Request) (resp control.Response, err error) {
	switch req.Command {
	case control.CommandRetain:
		err = c.tasks.SetPolicy(ctx, req.Policy)
	case control.CommandBudget:
		err = c.tasks.SetBudget(ctx, req.Limits.History)
	case control.CommandHistory:
		resp.History, err = c.tasks.History(ctx)
	}
	return resp, err
}

// explain turns an error after which the client may try again into errs.Unavailable, with its cause.
func (c *controlAPI) explain(ctx context.Context, err error) error {
	if errs.KindOf(err) == errs.Fenced {
		return errs.New(errs.Unavailable, "the node is restarting: %v", err)
	}
	if ctx.Err() != nil && errs.KindOf(err) == errs.Interrupted && c.engine.Serving() {
		return hint.Add(errs.New(errs.Unavailable, "timed out: %v", err), "a replica of each group must run; see: dfs status")
	}
	return c.members.WrapTimeout(ctx, err)
}

// A lifecycleRequest asks instance.supervise to leave the cluster or to upgrade. The result is sent
// on done.
type lifecycleRequest struct {
	ctx  context.Context
	done chan error
}

// leave passes a request to leave the cluster to the main loop and waits for the result.
func (c *controlAPI) leave(ctx context.Context) error {
	f := lifecycleRequest{ctx, make(chan error, 1)}
	select {
	case c.leaves <- f:
	case <-ctx.Done():
		return errs.New(errs.Unavailable, "the node is not serving yet: %s", c.members.WaitReason())
	}
	select {
	case err := <-f.done:
		return err
	case <-ctx.Done():
		return errs.New(errs.Unavailable, "the node has not left yet; see dfs status")
	}
}

// reload handles control.CommandReload. It returns once the mount is paused. After an error the
// node keeps serving.
func (c *controlAPI) reload(ctx context.Context) error {
	r := lifecycleRequest{ctx, make(chan error, 1)}
	select {
	case c.reloads <- r:
	case <-ctx.Done():
		return errs.New(errs.Unavailable, "the node is not serving yet: %s", c.members.WaitReason())
	}
	return <-r.done
}
