package client

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"dfs/fusefs"
	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/client/dial"
	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/purge"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/lograte"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/clock"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/node/config"
	"dfs/internal/rpc"
)

// finalTimeout limits each of the two steps after an unmount: syncing and detaching. The next
// mount waits that long for the lock of the data directory; see dial.Open.
const finalTimeout = 3 * time.Second

// readAhead keeps several reads in flight, since each takes two round trips. More would slow random
// access to mappings, for which the kernel reads as much around a fault.
const readAhead = 4 << 20

// Options holds the parameters of Run that are not mount options.
type Options struct {
	Program string       // version string, shown in the status
	Logger  *slog.Logger // required
	Ready   func()       // required; called once, when the filesystem is first mounted
	// Watchdog enables the helper processes of package watchdog. The program must call
	// watchdog.Main.
	Watchdog bool
	// LimitMemory makes Config.Memory the soft memory limit of the whole process.
	LimitMemory bool
}

// RevokedError says that the cluster does not accept the client's credentials, and never will.
type RevokedError struct{ error }

func (e RevokedError) Unwrap() error { return e.error }

// A process runs the consecutive incarnations of a client.
type process struct {
	cfg     Config
	opts    Options
	log     *slog.Logger
	clock   *clock.Clock
	started time.Time
	stop    context.CancelFunc
	data    *dial.Dir // its state changes only on the goroutine of Run, under mu

	mu      sync.Mutex
	phase   control.Phase
	since   time.Time      // of phase
	waiting error          // why there is no session
	session *session       // nil between incarnations
	store   *fsstore.Store // of session
	grant   clientlink.Grant
}

// Run mounts the filesystem with the credentials in c.Data, and serves it until ctx ends or it is
// unmounted. It fails with errs.IO if it cannot then apply its queued changes, RevokedError if the
// client was revoked, errs.Busy if another mount uses the credentials, and errs.Unavailable if no node
// accepts the first mount within c.Timeout. c must be valid and have its defaults.
func Run(ctx context.Context, c Config, o Options) (err error) {
	data, err := dial.Open(ctx, c.Data, false)
	if err != nil {
		return err
	}
	defer data.Close()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	wall := clock.New(clock.Machine(time.Now), clock.State{})
	p := &process{
		cfg: c, opts: o, log: lograte.Limit(o.Logger).With("client", data.State.Client.ClientNumber()),
		clock: wall, started: wall.Time(),
		stop: stop, data: data, phase: control.Starting,
	}
	p.opts.Ready = sync.OnceFunc(o.Ready)
	api, err := control.Serve(c.Data, p.handler())
	if err != nil {
		return err
	}
	defer api.Close()
	var watching sync.WaitGroup
	defer watching.Wait()
	defer stop()
	watching.Go(func() { wall.Watch(ctx, p.log, func() {}) })
	for timeout := c.Timeout; ; timeout = 0 {
		mounted, err := p.runIncarnation(ctx, timeout)
		switch {
		case errors.Is(err, context.Canceled):
			err = nil
		case errors.Is(err, errs.AccessDenied) && errors.As(err, new(dial.Refusal)):
			err = RevokedError{err}
		case errors.Is(err, errs.Fenced) && ctx.Err() == nil:
			p.log.Warn("this client was fenced; mounting again", "reason", err)
			if !mounted {
				tasks.Sleep(ctx, dial.MaxBackoff)
			}
			continue
		case err != nil:
			return err // the dead mount keeps applications from writing to the directory below
		}
		return errors.Join(err, mountpoint.DetachStale(c.Mount, c.Data))
	}
}

// runIncarnation mounts and serves the filesystem once. It fails with errs.Fenced if the client was
// fenced. timeout limits the wait for the cluster, unless it is 0.
func (p *process) runIncarnation(ctx context.Context, timeout time.Duration) (mounted bool, err error) {
	starting, cancel := withTimeout(ctx, timeout)
	defer cancel()
	d, g, err := p.startIncarnation(starting)
	if err != nil {
		return false, err
	}
	s := newSession(d, g, p.log)
	r := newRemote(s, &p.cfg.Config)
	p.setSession(s, r.store, g.Grant)
	defer func() {
		p.setSession(nil, nil, g.Grant)
		r.close()
	}()
	var server *fusefs.Server
	if err = g.Skew; err == nil {
		err = r.awaitRoutes(starting)
	}
	if err == nil {
		mount := p.mountConfig(r.store, g.Grant)
		mount.Purger, mount.Watch = purge.Client{Router: r.store.Router}, s.watch
		server, err = fusefs.Mount(mount)
	}
	if err != nil {
		p.detach(s)
		return false, err
	}
	if p.opts.LimitMemory {
		s.running.Go(func() { p.cfg.limitMemory(s.ctx, server) })
	}
	p.setPhase(control.Serving)
	p.log.Info("serving", "mount", p.cfg.Mount, "incarnation", g.Incarnation, "home", g.Node)
	p.opts.Ready()
	if err := p.supervise(ctx, s, server); err != nil {
		r.close()                 // fails the calls in flight
		_ = server.Shutdown(true) // err is the cause
		return true, errors.Join(err, fusefs.Cover(p.mountConfig(nil, g.Grant)))
	}
	p.setPhase(control.Stopping)
	err = p.unmount(server, r.store)
	p.detach(s)
	return true, err
}

// startIncarnation asks the cluster for a new incarnation, and records it.
func (p *process) startIncarnation(ctx context.Context) (dial.Dialer, *dial.Greeting, error) {
	d, err := p.data.Dialer(p.cfg.Mount, p.clock)
	if err != nil {
		return d, nil, err
	}
	d.Survey(ctx, slices.Concat(p.cfg.Addresses, p.data.State.Addresses))
	d.Hello.Directory, d.Hello.Nonce = p.data.Instance(), rand.Text()
	g, err := d.DialAny(ctx, p.cfg.Addresses, p.data.State.Addresses, clientlink.Mount, func(why error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.waiting = why
		p.setPhaseLocked(control.Waiting)
	})
	if err != nil {
		return d, nil, err
	}
	if err := p.save(func(s *dial.State) { s.Incarnation = g.Incarnation }); err != nil {
		p.log.Warn("failed to record the mount; after a crash, the next one waits for a lease", "err", err)
	}
	return d, g, nil
}

func (p *process) save(change func(*dial.State)) error {
	p.mu.Lock()
	change(&p.data.State)
	p.mu.Unlock()
	return p.data.Save()
}

func (p *process) mountConfig(store vfs.Store, grant clientlink.Grant) fusefs.Config {
	c := p.cfg
	return fusefs.Config{
		MountPoint: c.Mount, Source: c.Data, Store: store, Logger: p.log, Watchdog: p.opts.Watchdog,
		ReadOnly: c.ReadOnly || grant.ReadOnly, Root: grant.Root, Overview: p.overview,
		Strict: c.Consistency == config.Strict, Cache: time.Duration(c.Cache), History: c.HistoryAccess(),
		AllowOther: *c.AllowOther, Suid: c.Suid, Dev: c.Dev, NoExec: c.NoExec, NoAtime: c.Atime == config.NoAtime,
		ReadAhead: readAhead, MaxInodes: c.maxInodes(),
	}
}

// supervise returns nil when ctx ends or the filesystem is unmounted, or why the mount cannot go
// on. Meanwhile it saves the addresses and the keys of the nodes for the next mount.
func (p *process) supervise(ctx context.Context, s *session, server *fusefs.Server) error {
	for {
		if err := s.dialer.Learn(s.cluster.Load().Trust); err != nil {
			p.log.Warn("failed to save the keys of the nodes", "err", err)
		}
		var addresses []string
		for _, n := range s.cluster.Load().Nodes {
			addresses = append(addresses, n.Addr)
		}
		if first := s.first.Address; len(addresses) > 0 && !slices.Contains(addresses, first) {
			addresses = append(addresses, first) // the others may not be reachable from here
		}
		if len(addresses) > 0 && !slices.Equal(addresses, p.data.State.Addresses) {
			if err := p.save(func(s *dial.State) { s.Addresses = addresses }); err != nil {
				p.log.Warn("failed to save the addresses of the nodes", "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-server.Done():
			return server.Wait()
		case <-s.ctx.Done():
			return context.Cause(s.ctx)
		case <-s.clusterChanged:
		}
	}
}

// unmount removes the mount, even if it is in use, and briefly waits until its writes are durable. It
// fails like fusefs.Server.Shutdown.
func (p *process) unmount(server *fusefs.Server, store vfs.Store) error {
	failure := server.Shutdown(false)
	ctx, cancel := context.WithTimeout(context.Background(), finalTimeout)
	defer cancel()
	if err := store.Sync(ctx); err != nil {
		p.log.Warn("stopped before all writes were durable", "err", err)
	}
	return failure
}

// detach tells the cluster that the mount has ended, which releases its locks.
func (p *process) detach(s *session) {
	ctx, cancel := context.WithTimeout(context.Background(), finalTimeout)
	defer cancel()
	if err := ask(ctx, s, clientlink.Detach, rpc.None{}); err != nil && !errors.Is(err, errs.Fenced) {
		p.log.Warn("failed to detach; the cluster will notice after a lease", "err", err)
	}
}
