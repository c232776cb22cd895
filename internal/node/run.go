package node

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"dfs/internal/backup/store"
	"dfs/internal/host/config"
	"dfs/internal/host/diagnostics"
	"dfs/internal/host/memlimit"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/lograte"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/sched"
	"dfs/internal/linux/watchdog"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/internal/streams/session"
	"dfs/shards/group"
	"dfs/shards/router"
)

// Config is the configuration of a node.
type Config = config.Config

// Options holds the parameters of Run that are not part of the configuration file.
type Options struct {
	Program string                              // version string, shown in the status
	Clock   func() time.Time                    // the system clock; nil: time.Now
	Logger  func(level slog.Level) *slog.Logger // nil: nothing is logged
	Ready   func(c Config)                      // called once when the node and its mount serve; c has all defaults

	// MountProblem, if set, receives control.Status.MountProblem when the node serves, and each change of it.
	MountProblem func(problem string)
	// Streams, if set, receives the dialer of each incarnation when that begins to serve, before Ready.
	// The dialer fails with errs.Unavailable once its incarnation is over. Streams must not block.
	Streams func(session.Dialer)
	// Router, if set, is like Streams for the router. Benchmarks fill a filesystem through it.
	Router func(*router.Router)
	// MountHost is required if the configuration has a mount point.
	MountHost mount.Host
	// Reload enables live upgrades if it is not nil.
	Reload *mount.Reload
	// Upgrade is the state inherited from the previous binary, or nil.
	Upgrade *mount.Upgrade
	// Watchdog makes a helper process guard a live upgrade. The program must call watchdog.Main.
	Watchdog bool
	// OpenTarget opens the target of the backup; nil: store.Open. With store.OpenIsolated, a directory that hangs keeps
	// the program neither from exiting nor from a live upgrade.
	OpenTarget func(store.Location) (store.Store, error)
	// Embedded leaves the memory limit and GOMAXPROCS to the program that calls Run.
	Embedded bool
	// List, if set, names the programs that the node admits without a token. The node must have a CA.
	List *membership.List
	// Opened, if set, is called when an incarnation has recovered its storage, before it waits for a
	// quorum.
	Opened func()

	recent *diagnostics.Log // set by Run; it outlasts the incarnations
}

// A node that keeps restarting pauses between incarnations, after the first few.
const (
	quickRestarts = 3
	restartPause  = time.Second
)

// Run runs a node until ctx ends or, if it is standalone, until it is unmounted. It returns nil after a
// graceful shutdown. It starts a new incarnation after errors that it can repair, such as a corrupt index.
// Unless it is embedded, it sets the memory limit of the whole process.
//
// Run creates the data directory of a standalone node, which is a node without c.Listen. Any other node
// needs a directory from membership.Init or membership.Join.
//
// A node that fails expects to be restarted, and leaves a dead mount in place; see mount.Host.Cover.
func Run(ctx context.Context, c Config, o Options) (err error) {
	c = c.WithDefaults()
	defer func() {
		o.Upgrade.Close()
		if o.MountHost != nil {
			o.MountHost.Release()
		}
		if err == nil || errors.As(err, new(datadir.NotMemberError)) {
			err = errors.Join(err, mountpoint.DetachStale(c.Mount, c.Data))
		}
	}()
	if o.Embedded {
		sched.Disable()
	} else {
		memlimit.Set(c.Memory, 0)
	}
	o.recent = new(diagnostics.Log)
	ready := o.Ready
	o.Ready = onceReady(ready)
	var repairs rootRepairs
	for restarts := 0; ; restarts++ {
		if restarts > quickRestarts {
			select {
			case <-ctx.Done():
			case <-time.After(restartPause):
			}
		}
		began := time.Now()
		err := runIncarnation(ctx, c, o, repairs.Tolerated)
		if time.Since(began) > stableAfter {
			repairs = rootRepairs{}
			restarts = 0
		}
		var failure *rootFailure
		owner, _ := heldMount(o.MountHost)
		if !errors.As(err, &failure) || owner == 0 { // open files and locks outlast several repairs, but nothing else
			o.Upgrade.Close()
			o.Upgrade = nil
			if owner != 0 {
				o.MountHost.Orphan()
			}
		}
		var upgraded *upgradeError
		switch {
		case errors.As(err, &upgraded):
			o.Upgrade = upgraded.state
			restarts = 0
			o.Ready = onceReady(ready)
			err := o.exec(ctx, c)
			o.logger(c).Error("live upgrade failed; continuing with the old binary", "err", err)
		case failure != nil:
			o.Upgrade = cmp.Or(failure.state, o.Upgrade)
			if ctx.Err() == nil {
				err = repairs.repair(c.Data, failure, o.logger(c).With("node", c.ID))
			}
			if err != nil {
				return err
			}
		case ctx.Err() != nil || !errors.As(err, new(*fencedError)): // a fenced node starts another incarnation
			return err
		}
	}
}

// stableAfter is how long an incarnation must last for earlier damage to be forgotten.
const stableAfter = time.Hour

// exec executes the new binary. It returns only if that fails or the node is stopping.
func (o *Options) exec(ctx context.Context, c Config) error {
	exec := func() error { return o.Reload.Exec(o.Upgrade) }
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

// logger returns the logger for the configured level.
func (o *Options) logger(c Config) *slog.Logger {
	out := slog.New(slog.DiscardHandler)
	if o.Logger != nil {
		out = o.Logger(c.Level())
	}
	return lograte.Limit(o.recent.Tee(out))
}

// runIncarnation opens, serves and closes the node once. tolerated is as in replicas.Repairs.
func runIncarnation(ctx context.Context, c Config, o Options, tolerated error) error {
	if c.Mount != "" && o.MountHost == nil {
		return errs.New(errs.NotSupported, "this program cannot mount %s", c.Mount)
	}
	if o.Upgrade != nil && o.MountHost != nil {
		o.MountHost.Hold(hostConfig(c, o.logger(c)), o.Upgrade)
	}
	listener, metrics, err := preflight(c, &o)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if o.Clock == nil {
		o.Clock = time.Now
	}
	n := &instance{cfg: c, opts: o, log: o.logger(c), tolerated: tolerated}
	if err = n.open(listener, metrics, stop); err == nil {
		err = n.serve(ctx)
	}
	var paused *mount.Upgrade
	failure := n.rootFailure(err)
	switch {
	case errors.Is(err, errUpgrading):
		n.log.Info("starting live upgrade", "mount", c.Mount)
		failure = nil
		paused, err = n.mount.export(listener, n.upgrader.handover)
	case n.data != nil && (errors.Is(err, errs.RolledBack) || isRootFork(err)):
		failure = nil
		err = n.halt(err)
	case failure != nil && n.mount.paused:
		failure.state, err = n.mount.export(listener, mount.OwnHandover)
		failure.Cause = errors.Join(failure.Cause, err)
	case n.data != nil && errors.Is(err, errs.Corrupt):
		err = cmp.Or(n.data.CheckInPlace(), n.withCorruptionHint(err, n.data)) // a sync may notice a move first
	}
	if closeErr := n.cleanup.run(); err == nil && failure == nil {
		err = closeErr
	} else if closeErr != nil {
		n.log.Warn("cleanup failed", "err", closeErr) // usually has the same cause as err
	}
	switch {
	case failure != nil:
		return failure
	case paused != nil && err == nil && ctx.Err() == nil:
		return &upgradeError{paused}
	}
	paused.Close() // a failure or a shutdown cancels the upgrade
	return datadir.WithDiskHint(err, c.Data)
}

// withCorruptionHint says how to recover from errs.Corrupt in a replica, unless err already has a hint.
func (n *instance) withCorruptionHint(err error, replica *datadir.Dir) error {
	if !errors.Is(err, errs.Corrupt) || hint.Of(err) != "" {
		return err
	}
	if n.alone() {
		restore := "restore it from a backup"
		if replica.Group == group.Root {
			restore += ", but keep groups/, which holds the files"
		}
		return hint.Add(err, "dfs check --data %s   (then %s)", hint.Quote(n.cfg.Data), restore)
	}
	return hint.Add(err, "keep this replica unless dfs scrub succeeds on the node of another; "+
		"if it does, move %s and %s elsewhere, and restart this node to fetch everything from its peers",
		hint.Quote(replica.Segments()), hint.Quote(replica.Index()))
}
