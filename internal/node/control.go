package node

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/intake"
	"dfs/internal/backup/shipper"
	"dfs/internal/fs/changefeed"
	"dfs/internal/fs/fsstore"
	"dfs/internal/host/diagnostics"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/clock"
	"dfs/internal/node/datadir"
	"dfs/internal/node/maintenance"
	"dfs/internal/node/membership"
	"dfs/internal/node/reassembly"
	"dfs/internal/node/rebalance"
	"dfs/internal/node/replicas"
	"dfs/internal/node/upgrade"
	"dfs/internal/rpc"
	"dfs/internal/streams/hub"
	"dfs/shards"
	"dfs/shards/repair"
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
	mount   *nodeMount
	gate    *requestGate
	log     *slog.Logger

	diagnostics diagnostics.Process

	// recovering is set until the gap after dfs node recover is recorded. History would lack it before.
	recovering atomic.Bool
	known      knownFaults
	repairs    *repair.Counters // of all replicas
	throttles  scrubThrottles
	schedules  sync.Map // *scrubSchedule by the engine of its replica

	stop    context.CancelFunc    // starts a graceful shutdown
	leaves  chan lifecycleRequest // received by instance.supervise
	reloads chan lifecycleRequest // received by instance.supervise

	// These are set during recovery. Only requests that have passed the gate may use them.
	storage *storage
	disks   *datadir.Disks
	store   *fsstore.Store
	engine  *shards.Node
	feed    *changefeed.Feed
	clients *clientBackend
	tasks   *maintenance.Tasks
	host    *replicas.Host
	hub     *hub.Hub
	shipper *shipper.Shipper
	intake  *intake.Intake

	finalizer     *upgrade.Finalizer
	placement     *rebalance.Controller
	clockRecorder *clockRecorder

	reassembly *reassembly.Coordinator // nil unless the node has started for a recovery from disks
	assembled  chan struct{}           // closed unless that is under way
}

// handler returns the handler of the control socket.
func (c *controlAPI) handler() rpc.Handler {
	always := rpc.Mux{}
	gated := c.commands()
	control.Describe.Handle(always, func(ctx context.Context, _ rpc.None) (*control.Status, error) {
		return c.status(ctx)
	})
	control.Diagnose.Handle(always, c.diagnostics.Diagnose)
	control.Stop.Handle(always, func(context.Context, rpc.None) (none rpc.None, _ error) {
		c.stop()
		return none, nil
	})
	return func(ctx context.Context, req rpc.Request) (any, error) {
		ctx, release, ok := c.gate.enter(ctx)
		defer release()
		switch {
		case always[req.Method] != nil:
			return always.Serve(ctx, req)
		case !ok:
			return nil, hint.Add(errs.New(errs.Unavailable, "the node is starting or stopping"),
				"try again when it serves: dfs status")
		}
		return gated.Serve(ctx, req)
	}
}

// commands returns the handlers that run only while the gate is open.
func (c *controlAPI) commands() rpc.Mux {
	mux := rpc.Mux{}
	control.Reload.Handle(mux, c.reload)
	control.ScrubReplica.Handle(mux, c.scrub)
	control.CompareReplicas.Handle(mux, c.compare)
	control.AcceptClock.Handle(mux, func(ctx context.Context, _ rpc.None) (*control.Status, error) {
		c.clockRecorder.accept()
		return c.status(ctx)
	})

	control.Leave.Handle(mux, c.leave)
	control.Reassemble.Handle(mux, c.giveUpDisks)
	control.PredictLosses.Handle(mux, c.losses)
	control.RemoveNode.Handle(mux, func(ctx context.Context, req control.RemoveRequest) (none rpc.None, _ error) {
		return none, c.members.RemovePeer(ctx, req, c.placement)
	})
	control.MoveNode.Handle(mux, func(ctx context.Context, req control.MoveRequest) (control.MoveReply, error) {
		return c.members.MoveNode(ctx, req)
	})
	control.RotateKeys.Handle(mux, c.members.RotateKeys)
	control.TrustAuthority.Handle(mux, func(_ context.Context, f identity.Fingerprint) (none rpc.None, _ error) {
		return none, c.members.TrustAuthority(f)
	})
	control.SetReplicas.Handle(mux, func(ctx context.Context, req control.ReplicasRequest) (control.ReplicasReply, error) {
		reply, err := c.placement.SetReplicas(ctx, req)
		return reply, c.members.WrapTimeout(ctx, err)
	})

	control.AddDisk.Handle(mux, c.addDisk)
	control.RemoveDisk.Handle(mux, c.removeDisk)
	control.DiskLeft.Handle(mux, c.diskLeft)

	control.SetRetention.Handle(mux, func(ctx context.Context, req control.RetentionRequest) (control.RetentionReply, error) {
		reply, err := c.tasks.SetRetention(ctx, req)
		return reply, c.explain(ctx, err)
	})
	control.MeasureHistory.Handle(mux, func(ctx context.Context, _ rpc.None) (*control.History, error) {
		h, err := c.tasks.History(ctx)
		return h, c.explain(ctx, err)
	})
	c.addClientCommands(mux)
	c.addBackupCommands(mux)
	c.addUpgradeCommands(mux)
	return mux
}

// losses handles control.PredictLosses.
func (c *controlAPI) losses(ctx context.Context, req control.LossesRequest) (losses []string, err error) {
	switch {
	case req.Node == 0:
		err = c.members.CheckLeave(ctx, req.Force, c.placement)
	case req.Replace:
		err = c.members.CheckReplacement(req.Node)
	default:
		err = c.members.CheckRemoval(req.Node, req.Force, c.placement)
	}
	if drains := req.Node == 0 && !req.Force; err == nil && !drains {
		losses, err = c.placement.Losses(ctx, cmp.Or(req.Node, c.cfg.ID))
	}
	if req.Replace && len(losses) > 0 && c.placement.HasFurtherDisks(req.Node) {
		losses = append(losses, "to keep the files on its surviving disks instead, pass those to dfs join with --disk")
	}
	return losses, c.members.WrapTimeout(ctx, err)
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

// leave handles control.Leave. Once the data has moved, it passes the request to the main loop and waits
// for the result.
func (c *controlAPI) leave(ctx context.Context, req control.LeaveRequest) (moving bool, err error) {
	if moving, err = c.members.PrepareLeave(ctx, req.Force, c.placement); moving || err != nil {
		return moving, err
	}
	f := lifecycleRequest{ctx, make(chan error, 1)}
	select {
	case c.leaves <- f:
	case <-ctx.Done():
		return false, errs.New(errs.Unavailable, "the node is not serving yet: %s", c.members.WaitReason())
	}
	select {
	case err := <-f.done:
		return false, err
	case <-ctx.Done():
		return false, errs.New(errs.Unavailable, "the node has not left yet; see dfs status")
	}
}

// reload handles control.Reload. It returns once the mount is paused. After an error the node keeps
// serving.
func (c *controlAPI) reload(ctx context.Context, none rpc.None) (rpc.None, error) {
	r := lifecycleRequest{ctx, make(chan error, 1)}
	select {
	case c.reloads <- r:
	case <-ctx.Done():
		return none, hint.Add(errs.New(errs.Unavailable, "the node is not serving yet: %s", c.members.WaitReason()),
			"try again when dfs status says ok; if the other nodes refuse this node's release, restart it instead")
	}
	return none, <-r.done
}
