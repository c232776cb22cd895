package node

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"os"
	"sync"
	"time"

	"dfs/fusefs"
	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/ids"
	"dfs/internal/mountpoint"
	"dfs/internal/watchdog"
	"dfs/namespace"
	"dfs/nvm"
	"dfs/shards"
	"dfs/versionlog"
)

// Options are what Run needs beside the configuration.
type Options struct {
	Program string                              // version of the program, for the status
	Clock   func() time.Time                    // nil: time.Now
	Logger  func(level slog.Level) *slog.Logger // nil: nothing is logged
	Ready   func(c Config)                      // called once when the node serves; c has all defaults

	// Reload is how the node is replaced by another program while its mount stays; nil: it is not.
	Reload *Reload
	// Estate is what another program has left for this one; nil: nothing.
	Estate *Estate
	// Watchdog enables the helper processes of package watchdog. The program must call watchdog.Main.
	Watchdog bool
}

// Times of a life.
const (
	quietStart = 3 * time.Second        // a start that takes longer is explained in the log
	lastSync   = 500 * time.Millisecond // what a stop waits for other nodes to persist
	indexLook  = time.Second            // how often it is asked whether the index has failed, and what the kernel has in hand
)

// Run is one node of a cluster, from start to end: it returns nil after an orderly stop, which the end of ctx or
// an unmount asks for. The process is its own: it sets the memory limit.
//
// A node that fails is started again by somebody, so it leaves a dead mount behind, see cover.
func Run(ctx context.Context, c Config, o Options) (err error) {
	c = c.withDefaults()
	defer func() {
		if err == nil || errors.As(err, new(NotMember)) {
			err = errors.Join(err, mountpoint.DetachStale(c.Mount, c.Data))
		}
	}()
	limitMemory(c.Memory, os.Getenv)
	ready := o.Ready
	o.Ready = onceReady(ready)
	renewed := 0 // one damaged index is an accident, the next one shares the damage with its copy, and then it is a broken disk
	for {
		err := run(ctx, c, o)
		o.Estate.end()
		o.Estate = nil
		var cut *shards.CutError
		var damaged *damagedIndex
		var copied *shards.CopiedError
		var unmade *unmadeIndex
		var ceded *cededMount
		switch {
		case errors.As(err, &ceded):
			o.Estate = ceded.to
			o.Ready = onceReady(ready)
			err := o.exec(ctx, c)
			o.logger(c).Error("the program was not replaced; this one goes on", "err", err)
		case ctx.Err() != nil:
			return err
		case errors.As(err, &cut):
			if err := cutLog(c.Data, cut.After); err != nil {
				return errs.Wrap(errs.KindOf(err), err, "cutting the log after version %v", cut.After)
			}
		case errors.As(err, new(*lockTaken)): // the next life has a mount and locks of its own
		case errors.As(err, &copied):
			if err := adoptCopy(c.Data); err != nil {
				return err
			}
		case errors.As(err, &unmade):
			if err := setAside(c.Data); err != nil {
				return err
			}
		case errors.As(err, &damaged) && renewed < 2:
			keep := ids.Version(math.MaxUint64) // the log may not go back to where it could do without the copy
			if renewed++; renewed > 1 {
				keep = 0
			}
			if err := removeIndex(c.Data, keep); err != nil {
				return err
			}
		default:
			return err
		}
	}
}

// exec replaces the program. It returns only if that fails or the node is stopping.
func (o *Options) exec(ctx context.Context, c Config) error {
	exec := func() error { return o.Reload.Exec(o.Estate) }
	if !o.Watchdog {
		return exec()
	}
	return watchdog.GuardExec(ctx, c.Mount, c.Data, exec)
}

func onceReady(ready func(Config)) func(Config) {
	if ready == nil {
		return func(Config) {}
	}
	var once sync.Once
	return func(c Config) { once.Do(func() { ready(c) }) }
}

// logger returns where a node logs.
func (o *Options) logger(c Config) *slog.Logger {
	if o.Logger == nil {
		return slog.New(slog.DiscardHandler)
	}
	return o.Logger(c.level())
}

// damagedIndex ends a life of the node whose index fails verification. The next one makes it again from the log.
type damagedIndex struct{ error }

func (d *damagedIndex) Unwrap() error { return d.error }

// unmadeIndex ends a life of the node whose index is gone, and cannot be made again from the log. The next one gets everything from
// the others.
type unmadeIndex struct{ error }

func (u *unmadeIndex) Unwrap() error { return u.error }

// run is one life of the node.
func run(ctx context.Context, c Config, o Options) error {
	listener, metrics, err := preflight(c, o.Estate)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	n := &instance{cfg: c, program: o.Program, clock: o.Clock, stop: stop, phase: control.Starting, farewells: make(chan farewell), reload: o.Reload, reloads: make(chan farewell), estate: o.Estate, dismissal: make(chan error, 1), news: make(chan struct{}, 1), watchers: newWatchers()}
	if n.clock == nil {
		n.clock = time.Now
	}
	n.began = n.clock()
	n.log = o.logger(c)
	n.watchdog = o.Watchdog
	if err = n.open(listener, metrics); err == nil {
		err = n.serve(ctx, o.Ready)
		var left *Estate
		if errors.Is(err, errCeding) {
			left, err = n.cede(listener)
		}
		n.giveUp()
		closing := n.close()
		if err == nil {
			err = closing
		} else if closing != nil {
			n.log.Warn("closing what was open", "err", closing) // most often the same once more
		}
		switch err = adviseDisk(err, n.data.Path); {
		case err != nil, ctx.Err() != nil: // or somebody wants the node to end
			left.end()
		case left != nil:
			return &cededMount{left}
		}
	}
	if errors.Is(err, shards.ErrNotWhole) && len(n.roster.others()) > 0 {
		n.log.Error("the index is gone: this node gets a copy of the state of another one", "err", err)
		return &unmadeIndex{err}
	}
	err = n.adviseDamage(err)
	if n.indexDamaged() {
		n.log.Error("the index is damaged and is made again from the log", "err", err)
		return &damagedIndex{err}
	}
	return err
}

// removeIndex removes the index, and the copies of it that have something after a version.
func removeIndex(data string, after ids.Version) error {
	if err := os.RemoveAll((&DataDir{Path: data}).Index()); err != nil {
		return errs.Wrap(errs.IO, err, "remove the index")
	}
	return dropCheckpoints(data, after)
}

// cutLog takes off what only this node has of the past, because the others started again without it. The index goes
// first: it may have what is cut, and is made again from the log.
func cutLog(data string, after ids.Version) error {
	if err := removeIndex(data, after); err != nil {
		return err
	}
	dir, err := nvm.OpenOS((&DataDir{Path: data}).Segments())
	if err != nil {
		return err
	}
	return versionlog.Cut(versionlog.Config{Dir: dir}, after)
}

// alone says that there is no other node, as far as this one knows.
func (n *instance) alone() bool { return n.roster == nil || len(n.roster.others()) == 0 }

// adviseDamage says what to do about stored data that fails verification.
func (n *instance) adviseDamage(err error) error {
	if !errors.Is(err, errs.Corrupt) || hint.Of(err) != "" {
		return err
	}
	if n.alone() {
		return hint.Add(err, "dfs check --data %s   (then restore it from a backup)", hint.Quote(n.cfg.Data))
	}
	only := ""
	if past := (*shards.PastError)(nil); errors.As(err, &past) {
		only = ", and what only this one has is lost"
	}
	return hint.Add(err, "rm -r %s %s   (then start this node again: it gets everything from the others%s)",
		hint.Quote(n.data.Segments()), hint.Quote(n.data.Index()), only)
}

// serve runs engine and mount until ctx ends, somebody unmounts, or one of them fails.
func (n *instance) serve(ctx context.Context, ready func(Config)) error {
	n.log.Info("starting", "data", n.data.Path, "incarnation", n.data.Incarnation)
	engineCtx, stopEngine := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	n.engine.Start(n.fab)
	n.fab.Start()
	go func() {
		ended <- n.engine.Run(engineCtx)
		close(ended) // who asks again hears that it is over
	}()
	n.background.Go(func() { n.space.watch(engineCtx) })
	n.background.Go(func() { n.thinAll(engineCtx) })
	n.background.Go(func() { n.store.history.run(engineCtx, n.store, n.vlog.Last) })
	n.background.Go(func() { n.enforceBudgets(engineCtx) })
	n.background.Go(func() { n.inheritAll(engineCtx) })
	n.background.Go(func() { n.sweepOften(engineCtx) })
	if n.admission != nil {
		n.background.Go(func() { n.usherAll(engineCtx) })
		n.background.Go(func() { n.inquire(engineCtx) })
		n.background.Go(func() { n.mover.run(engineCtx) })
		n.background.Go(func() { every(engineCtx, stayAfter, func() { n.stay(engineCtx) }) })
	}
	defer func() {
		stopEngine()
		<-ended
	}()
	n.mu.Lock()
	n.phase, n.ready = control.Waiting, true
	n.mu.Unlock()

	server := n.goOn()
	if err := n.begin(ctx, ended); err != nil {
		stopped := ctx.Err() != nil && errors.Is(err, errs.Interrupted) // while it waited for others
		n.unmount(server, !stopped)
		switch {
		case stopped:
			return nil
		case server != nil:
			err = errors.Join(err, n.cover())
		}
		return err
	}
	if server == nil {
		var err error
		if server, err = n.mount(); err != nil {
			return err
		}
	}
	n.setPhase(control.Serving)
	n.log.Info("serving", "mount", n.cfg.Mount)
	if moved := n.unannouncedMove(); moved != "" {
		n.log.Warn("address mismatch", "reason", moved)
	}
	ready(n.cfg)
	left, err := n.attend(ctx, &server, ended)
	if errors.Is(err, errCeding) {
		n.setPhase(control.Stopping)
		return err
	}
	if err != nil {
		n.setPhase(control.Failed)
		n.unmount(server, true)
		err = errors.Join(err, n.cover())
		return adviseDisk(errs.Wrap(errs.KindOf(err), err, "this node cannot go on"), n.data.Path)
	}
	n.setPhase(control.Stopping)
	n.log.Info("stopping")
	n.unmount(server, false)
	if !left {
		n.settle()
	}
	return nil
}

// every calls fn once in a period, until ctx ends.
func every(ctx context.Context, period time.Duration, fn func()) {
	tick := time.NewTicker(period)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			fn()
		}
	}
}

// attend waits for the end of a node that serves: ctx ends, somebody unmounts, it leaves the cluster, or the engine or the
// index fails, which is the error.
func (n *instance) attend(ctx context.Context, server **fusefs.Server, ended <-chan error) (left bool, err error) {
	look := time.NewTicker(indexLook)
	defer look.Stop()
	for {
		var unmounted <-chan struct{}
		if *server != nil {
			unmounted = (*server).Done()
		}
		select {
		case <-ctx.Done():
			return false, nil
		case <-unmounted:
			n.log.Warn("the filesystem was unmounted; stopping")
			return false, nil
		case err := <-ended:
			return false, err
		case err := <-n.dismissal:
			return false, err
		case <-look.C:
			if err := n.index.Err(); err != nil {
				return false, err // whoever reads gets errors, and the engine hears of it only when it commits something
			}
			n.allowForKnown(*server)
		case r := <-n.reloads:
			err := n.pause(r.ctx, *server)
			r.done <- err
			if err == nil {
				return false, errCeding
			}
			n.log.Warn("the program is not replaced", "reason", err)
		case f := <-n.farewells:
			left, err := n.leave(f.ctx, server)
			f.done <- err
			if left {
				return true, err
			}
			n.log.Warn("could not leave the cluster", "reason", err)
		}
	}
}

// begin waits until the node is in a view and the filesystem exists. errs.Interrupted when ctx ended first.
func (n *instance) begin(ctx context.Context, ended <-chan error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	failure := make(chan error, 1)
	go func() {
		select {
		case err := <-ended:
			failure <- err
			cancel(err)
		case err := <-n.dismissal:
			failure <- err
			cancel(err)
		case <-ctx.Done():
			close(failure)
		}
	}()
	explain := time.AfterFunc(quietStart, n.explain)
	defer explain.Stop()
	err := n.initialize(ctx)
	cancel(nil)
	if fatal, ok := <-failure; ok {
		return adviseDisk(errs.Wrap(errs.KindOf(fatal), fatal, "this node cannot start"), n.data.Path)
	}
	return err
}

// initialize makes the root directory, which does nothing where there is one. It is delivered once all members
// are there, so it also tells that they are.
func (n *instance) initialize(ctx context.Context) error {
	root := namespace.Init{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}
	call, err := n.engine.Submit(ctx, ids.Namespace, root.Encode())
	if err != nil {
		return err
	}
	result, err := call.Wait(ctx)
	if err == nil && result.Kind != errs.OK {
		err = errs.New(result.Kind, "making the root directory: %v", result.Kind)
	}
	if err == nil && n.mountedIn == n.data.Incarnation {
		err = n.freeLocks(ctx)
	}
	return err
}

// explain says in the log what a long start waits for.
func (n *instance) explain() {
	n.log.Warn("waiting", "reason", n.waitingFor())
}

// unmount takes the mount away; who still uses it keeps it until they let go or the process ends. If the node failed nobody
// keeps it: there are no answers any more, and the next life in this process is to open log and index.
func (n *instance) unmount(server *fusefs.Server, failed bool) {
	if server == nil {
		return
	}
	var err error
	if failed && os.Geteuid() == 0 {
		n.log.Warn("the mount ends; who uses it has to open it again", "mount", n.cfg.Mount)
		err = server.Abort()
	} else if err = server.Unmount(false); errors.Is(err, errs.Busy) {
		n.log.Warn("the mount is in use; detaching it", "mount", n.cfg.Mount, "reason", err)
		n.inUse = true
		err = server.Unmount(true)
	}
	if err != nil {
		n.log.Error("unmount failed", "mount", n.cfg.Mount, "err", err)
	}
}

// settle gives the other nodes a moment to persist what this one did. Whether they do or not, its own log has
// all of it.
func (n *instance) settle() {
	ctx, cancel := context.WithTimeout(context.Background(), lastSync)
	defer cancel()
	if err := n.engine.Sync(ctx); err != nil {
		n.log.Info("stopped before all nodes had persisted everything", "err", err)
	}
}
