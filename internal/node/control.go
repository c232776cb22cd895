package node

import (
	"context"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/node/changefeed"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/internal/node/rebalance"
	"dfs/internal/node/replicas"
	"dfs/shards"
	"dfs/versionlog"
)

// controlAPI serves the control socket by dispatching each command to a component. It starts before
// recovery, so that a starting node can report its status and be stopped.
type controlAPI struct {
	cfg     Config
	program string // see Options.Program
	clock   func() time.Time
	started time.Time
	data    *datadir.Dir
	members *membership.Manager
	gate    *requestGate

	stop    context.CancelFunc    // starts a graceful shutdown
	leaves  chan lifecycleRequest // received by instance.supervise
	reloads chan lifecycleRequest // received by instance.supervise

	// These are set during recovery. Only requests that have passed the gate may use them.
	storage *storage
	engine  *shards.Node
	host    *replicas.Host
	feed    *changefeed.Feed
	clients *clientBackend
	tasks   *tasks

	placement *rebalance.Controller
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
	case control.CommandScrub:
		return c.scrub(req)
	case control.CommandRetain:
		return control.Response{}, c.tasks.retention.SetPolicy(ctx, req.Policy)
	case control.CommandBudget:
		return control.Response{}, c.tasks.budgets.Set(ctx, req.Limits.History)
	case control.CommandHistory:
		h, err := c.tasks.budgets.Report(ctx)
		return control.Response{History: h}, err
	case control.CommandLimit:
		return control.Response{}, c.tasks.quotas.Set(ctx, req)
	case control.CommandQuotas:
		return control.Response{Quotas: c.tasks.quotas.List(req)}, nil
	case control.CommandPosition:
		m, err := c.feed.Resolve(ctx, req)
		return control.Response{Position: m}, err
	case control.CommandEntries:
		e, err := c.feed.Entries(ctx, req)
		return control.Response{Entries: e}, err
	case control.CommandChanges:
		c, err := c.feed.Changes(ctx, req.After)
		return control.Response{Changes: c}, err
	}
	st, err := c.status(ctx)
	if err != nil {
		return control.Response{}, err
	}
	return control.Response{Status: st}, nil
}

// scrubBatchBytes is roughly how much of the log one scrub request verifies.
const scrubBatchBytes = 64 << 20

// scrub handles control.CommandScrub.
func (c *controlAPI) scrub(req control.Request) (control.Response, error) {
	s, err := c.engine.Scrub(versionlog.LSN(req.From), scrubBatchBytes)
	return control.Response{Scrub: &control.Scrub{
		Next: uint64(s.Next), Done: s.Done, Records: s.Records, Bytes: s.Bytes, Repaired: s.Repaired,
		Damaged: s.Damaged, Lost: s.Lost,
	}}, err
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
