package node

import (
	"cmp"
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/fs/vfs"
	"dfs/internal/host/memlimit"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/router"
)

const (
	slowStartThreshold = 3 * time.Second        // after this, log what the start is waiting for
	finalSyncTimeout   = 500 * time.Millisecond // how long shutdown waits for peers to sync
	repairPauseTimeout = 20 * time.Second       // for requests in flight before a repair of the root group
	replicaPatience    = 3 * time.Second        // how long a start waits for the node's own replicas
	replicaPollPeriod  = 5 * time.Millisecond
	healthCheckPeriod  = time.Second     // for index errors and the memory limit
	fileCheckPeriod    = 2 * time.Second // for missing files
)

// serve runs the engine and the mount until ctx ends, the engine fails, or a standalone node is unmounted.
func (n *instance) serve(ctx context.Context) error {
	n.log.Info("starting", "data", n.data.Path, "incarnation", n.data.Incarnation)
	_, recovered := n.data.Recovered()
	n.api.recovering.Store(recovered || n.api.reassembly != nil)
	engineCtx, stopEngine := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	n.engine.Start(n.mux.Root())
	n.fab.Start()
	go func() {
		ended <- n.engine.Run(engineCtx)
		close(ended) // later receives must not block
	}()
	n.background.Go(func() { n.api.withReplica(group.Root, func(r localReplica) { n.api.tend(engineCtx, r) }) })
	n.background.Go(func() { n.router.Run(engineCtx) })
	n.background.Go(func() { n.router.Claim(engineCtx, n.root) })
	n.background.Go(func() { n.registry.Run(engineCtx) })
	n.background.Go(func() { n.reassemble(engineCtx) })
	n.background.Go(func() { n.whenAssembled(engineCtx, n.placement.Run) })
	n.background.Go(func() { n.whenAssembled(engineCtx, n.keepManifest) })
	n.background.Go(func() { n.clients.server.Run(engineCtx) })
	n.background.Go(func() { n.rootTasks(engineCtx) })
	n.background.Go(func() { n.api.clockRecorder.run(engineCtx) })
	n.background.Go(func() { n.api.shipper.Run(engineCtx) })
	n.background.Go(func() { n.api.intake.Run(engineCtx) })
	n.background.Go(func() { n.api.finalizer.Run(engineCtx) })
	n.members.Start(engineCtx)
	var hosting sync.WaitGroup
	hosting.Go(func() { n.whenAssembled(engineCtx, n.hostReplicas) })
	defer func() {
		n.hub.Close()
		stopEngine()
		<-ended
		n.router.Close() // ends reads that keep a replica open
		hosting.Wait()
	}()
	n.api.gate.open()
	if n.opts.Opened != nil {
		n.opts.Opened()
	}
	if err := n.awaitFirstView(ctx, ended); err != nil {
		if ctx.Err() != nil && errors.Is(err, errs.Interrupted) {
			return nil
		}
		return err
	}
	if !n.mount.resume() {
		n.store.SetIncarnation(n.data.Incarnation)
	}
	n.opts.Upgrade.Close()
	defer n.mount.stopIdling()
	if err := n.mount.start(); err != nil {
		return err
	}
	n.api.gate.setPhase(control.Serving)
	n.served = true
	n.log.Info("serving", "mount", n.cfg.Mount)
	if moved := n.members.UnannouncedMove(); moved != "" {
		n.log.Warn("address mismatch", "reason", moved)
	}
	if n.opts.Streams != nil {
		n.opts.Streams(n.hub.Dial)
	}
	if n.opts.Router != nil {
		n.opts.Router(n.router)
	}
	problem, _ := n.mount.report()
	n.announceMount(problem)
	left, err := n.supervise(ctx, ended)
	n.hub.Close() // before the final sync, and before a live upgrade
	if errors.Is(err, errUpgrading) || err != nil && n.pauseForRepair(ctx, err, ended) {
		n.api.gate.setPhase(control.Stopping)
		return err
	}
	if err != nil {
		n.api.gate.setPhase(control.Failed)
		n.mount.fail(errors.As(err, new(*fencedError)) && ctx.Err() == nil)
		return datadir.WithDiskHint(errs.Wrap(errs.KindOf(err), err, "this node cannot continue"), n.data.Path)
	}
	n.api.gate.setPhase(control.Stopping)
	n.log.Info("stopping")
	err = n.mount.unmount()
	if !left {
		n.awaitQueues()
		n.finalSync()
	}
	return err
}

// announceMount tells the program whether the mount serves, once the node does. After a live upgrade the
// node is ready in any case, or the service manager would wait for a mount that it did not have before.
func (n *instance) announceMount(problem string) {
	if !n.served {
		return
	}
	if n.opts.MountProblem != nil {
		n.opts.MountProblem(problem)
	}
	if problem == "" {
		n.opts.Ready(n.cfg)
	} else if n.opts.Upgrade != nil {
		c := n.cfg
		c.Mount = ""
		n.opts.Ready(c)
	}
}

// supervise is the main loop of a serving node. It returns on shutdown, unmount, departure from the
// cluster, live upgrade (errUpgrading), or a failure of the root group's replica.
func (n *instance) supervise(ctx context.Context, ended <-chan error) (left bool, err error) {
	ticker := time.NewTimer(healthCheckPeriod)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return false, nil
		case <-n.mount.done():
			if n.cfg.Listen == "" {
				n.log.Warn("the filesystem was unmounted; stopping")
				return false, nil
			}
			n.mount.forget()
			n.mount.maintain()
		case err := <-ended:
			return false, err
		case err := <-n.members.Removed():
			return false, err
		case <-ticker.C:
			ticker.Reset(tasks.Aligned(healthCheckPeriod))
			if err := n.storage.failure(); err != nil {
				return false, err // reads already fail, but the engine would notice only at its next commit
			}
			n.mount.maintain()
			if !n.opts.Embedded {
				mounted := n.mount.stats()
				memlimit.Set(n.cfg.Memory+streamBuffers(n.hub)+n.extraReplicas(), mounted.Inodes+mounted.Handles)
			}
		case r := <-n.api.reloads:
			err := n.upgrader.pause(r.ctx, n.mount)
			r.done <- err
			if err == nil {
				return false, errUpgrading
			}
			n.log.Warn("live upgrade rejected", "reason", err)
		case f := <-n.api.leaves:
			left, err := n.leave(f.ctx)
			f.done <- err
			if left {
				return true, err
			}
			n.log.Warn("could not leave the cluster", "reason", err)
		}
	}
}

// pauseForRepair keeps the mount for the next incarnation if this one has failed because its replica of the
// root group needs a repair, and reports whether it did.
func (n *instance) pauseForRepair(ctx context.Context, cause error, ended <-chan error) bool {
	if n.rootFailure(cause) == nil || n.router.Err() != nil {
		return false
	}
	n.engine.Abandon(cause)
	<-ended
	ctx, cancel := context.WithTimeout(ctx, repairPauseTimeout)
	defer cancel()
	if err := n.mount.pause(ctx); err != nil {
		n.log.Warn("cannot keep the mount during the repair", "reason", err)
		return false
	}
	return true
}

// awaitFirstView waits until the node is in a view and the root directory exists.
// It fails with errs.Interrupted if ctx ends first.
func (n *instance) awaitFirstView(ctx context.Context, ended <-chan error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	failure := make(chan error, 1)
	go func() {
		select {
		case err := <-ended:
			failure <- err
			cancel(err)
		case err := <-n.members.Removed():
			failure <- err
			cancel(err)
		case <-ctx.Done():
			close(failure)
		}
	}()
	explain := time.AfterFunc(slowStartThreshold, func() { n.log.Warn("waiting", "reason", n.api.waitReason(ctx)) })
	defer explain.Stop()
	err := n.initialize(ctx)
	if err != nil && n.engine.Err() != nil {
		<-ctx.Done() // for the engine's own error, which decides on a repair or a hint; err has only its text
	}
	cancel(nil)
	if fatal, ok := <-failure; ok {
		return datadir.WithDiskHint(errs.Wrap(errs.KindOf(fatal), fatal, "this node cannot start"), n.data.Path)
	}
	return err
}

// newRoot returns the operation that creates the root directory, for the user of this process.
func newRoot() namespace.Init {
	return namespace.Init{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}
}

// initialize creates the root directory if necessary, and releases the locks of earlier mounts.
// Operations are delivered only in an open view, so it also waits for one.
func (n *instance) initialize(ctx context.Context) error {
	select {
	case <-n.api.assembled:
	case <-ctx.Done():
		return tasks.Interrupted(ctx)
	}
	senders, err := n.placement.Reconcile(ctx)
	if err != nil {
		return err
	}
	if err := n.awaitReplicas(ctx); err != nil {
		return err
	}
	err = n.apply(ctx, "create the root directory", ids.Namespace, newRoot().Encode())
	if missed, recovered := n.data.Recovered(); err == nil && recovered {
		err = n.finishRecovery(ctx, hlc.Gap{After: missed.From, Before: cmp.Or(missed.Until, hlc.Latest)}, senders)
	}
	if err == nil {
		err = n.releaseFormerHolders(ctx)
	}
	if err != nil {
		return err
	}
	n.api.recovering.Store(false)
	if n.store.Incarnation() == n.data.Incarnation {
		return n.locks.releaseOwnLocks(ctx)
	}
	return nil
}

// awaitReplicas waits until the node has current routes, and gives its own replicas a moment to serve, so
// that the mount starts on them.
//
// A new node that every group needs waits until it has all data, however long that takes. Otherwise the
// operator might take the third node of three for a copy, and stop one of the others. Meanwhile it acts as a
// node without a mount, or the cluster could not delete removed files, whose space the copy may need.
func (n *instance) awaitReplicas(ctx context.Context) error {
	if err := n.placement.RefreshRoutes(ctx); err != nil || n.mount.isHeld() { // applications are waiting
		return err
	}
	var unmounted sync.WaitGroup
	defer unmounted.Wait() // it would release the files that the mount has open
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	releaseFiles := sync.OnceFunc(func() { unmounted.Go(func() { vfs.RunUnmounted(ctx, n.store, n.log) }) })
	for began := time.Now(); ; {
		groups := n.host.Groups()
		needed := n.placement.NeededEverywhere()
		serving := 0
		for _, r := range n.host.Replicas() {
			if r.Engine.Serving() {
				serving++
			}
		}
		copying := n.isNew && needed && serving < len(groups) && len(n.host.Failures()) == 0
		late := time.Since(began) > replicaPatience
		if serving == len(groups) && (serving > 0 || !needed) || !copying && late {
			return nil
		}
		if late {
			releaseFiles()
		}
		if !tasks.Sleep(ctx, replicaPollPeriod) {
			return errs.New(errs.Interrupted, "this node is stopping")
		}
	}
}

// apply submits an operation, and waits for it to succeed.
func (n *instance) apply(ctx context.Context, what string, sub ids.Subgroup, op []byte) error {
	call, err := n.router.Foreground().Submit(ctx, sub, op, nil, router.SubmitOptions{})
	if err != nil {
		return err
	}
	result, err := call.Wait(ctx)
	if err == nil && result.Kind != errs.OK {
		err = errs.New(result.Kind, "%s: %v", what, result.Kind)
	}
	return err
}

// leave unmounts, waits until the peers have persisted this node's operations, and asks them to
// remove it. The engine keeps running and takes part in the view change, so the peers need not wait
// for its read lease to expire. Unless left is true, a failure leaves the node serving and mounted.
func (n *instance) leave(ctx context.Context) (left bool, err error) {
	if err := n.members.CheckCanLeave(ctx); err != nil {
		return false, err
	}
	if err := n.mount.unmountIfIdle(); err != nil {
		return false, err
	}
	if err = n.store.Sync(ctx); err == nil {
		err = n.members.RequestRemoval(ctx)
	}
	if err != nil {
		n.mount.maintain()
		return false, err
	}
	n.log.Info("this node has left the cluster")
	return true, n.data.MarkLeft(n.clock.Time())
}

// awaitQueues briefly waits while other mounts have exclusive leases. If the whole cluster is being stopped, they
// need this node's vote to apply their queues.
func (n *instance) awaitQueues() {
	ctx, cancel := context.WithTimeout(context.Background(), namespace.LeaseTerm)
	defer cancel()
	for {
		if outage, _ := n.router.Outage(ids.Namespace); outage > 0 {
			return
		}
		holders := namespace.GetDelegates(n.router.Applied(index.NewScope(ctx), ids.Namespace))
		if !holders.HasOther(n.cfg.ID) || !tasks.Sleep(ctx, replicaPollPeriod) {
			return
		}
	}
}

// finalSync briefly waits for the peers to persist this node's operations. The local log has them
// in any case.
func (n *instance) finalSync() {
	ctx, cancel := context.WithTimeout(context.Background(), finalSyncTimeout)
	defer cancel()
	if err := n.store.Sync(ctx); err != nil {
		n.log.Info("stopped before all nodes had persisted everything", "err", err)
	}
}
