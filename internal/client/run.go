package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs"
	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/client/dial"
	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/purge"
	"dfs/internal/fs/vfs"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/lograte"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/clock"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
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
	Ready   func()       // required; called once, when the filesystem is first mounted, even if it has to wait
	// Watchdog enables the helper processes of package watchdog. The program must call
	// watchdog.Main.
	Watchdog bool
	// LimitMemory makes Config.Memory the soft memory limit of the whole process.
	LimitMemory bool
	// Reload enables live upgrades if it is not nil.
	Reload *mount.Reload
	// Upgrade is the state inherited from the previous binary, or nil. Run takes the mount out of it.
	Upgrade *mount.Upgrade
	// Keeper, if it is not nil, restarts the process when it dies.
	Keeper *watchdog.Keeper
}

// RevokedError says that the cluster does not accept the client's credentials, and never will.
type RevokedError struct{ error }

func (e RevokedError) Unwrap() error { return e.error }

// A process runs the consecutive incarnations of a client.
type process struct {
	opts    Options
	log     *slog.Logger
	clock   *clock.Clock
	started time.Time
	stop    context.CancelFunc
	data    *dial.Dir // its state changes only on the goroutine of Run, under mu
	journal *os.File  // see fsstore.OpenJournal

	restarts  chan restartRequest
	held      *heldMount // the mount while no incarnation serves it, or nil; only for the goroutine of Run
	announced bool       // the keeper knows of a mount; likewise
	ready     func()     // calls opts.Ready once for each binary; likewise

	mu      sync.Mutex
	cfg     Config // changes only on the goroutine of Run
	phase   control.Phase
	since   time.Time      // of phase
	waiting error          // why there is no session
	session *session       // nil between incarnations
	store   *fsstore.Store // of session
	grant   clientlink.Grant

	syncIgnored bool // see control.Status
}

// Run mounts the filesystem with the credentials in c.Data, and serves it until ctx ends or it is
// unmounted. It fails with errs.IO if it cannot then apply its queued changes, RevokedError if the
// client was revoked, errs.RolledBack if the cluster has forgotten what the client has seen, errs.Busy if
// another mount uses the credentials, and errs.Unavailable if no node
// accepts the first mount within c.Timeout and c.Background is not set. c must come from NewConfig.
//
// A process may run several clients. Each then needs its own name at the keeper (watchdog.Keeper.For), and none
// may set LimitMemory.
func Run(ctx context.Context, c Config, o Options) (err error) {
	data, err := dial.Open(ctx, c.Data, false)
	if err != nil {
		return err
	}
	defer data.Close()
	journal, err := fsstore.OpenJournal(c.Data)
	if err != nil {
		return err
	}
	defer journal.Close()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	wall := clock.New(clock.Machine(time.Now), clock.State{})
	p := &process{
		cfg: c, opts: o, log: lograte.Limit(o.Logger).With("client", data.State.Client.ClientNumber()),
		clock: wall, started: wall.Time(),
		stop: stop, data: data, journal: journal, phase: control.Starting, restarts: make(chan restartRequest),
	}
	p.ready = sync.OnceFunc(o.Ready)
	inherited, err := p.inherit()
	if err != nil {
		return err
	}
	api, err := control.Serve(c.Data, p.handler())
	if err != nil {
		if p.held != nil {
			p.held.Close()
		}
		return err
	}
	defer api.Close()
	var watching sync.WaitGroup
	defer watching.Wait()
	defer stop()
	watching.Go(func() { wall.Watch(ctx, p.log, func() {}) })
	if !inherited {
		if err := data.AcceptRollback(); err != nil {
			return err
		}
		if err := p.mountFirst(ctx); !errors.Is(err, errAgain) {
			return p.finish(err)
		}
	}
	for {
		if err := p.runIncarnation(ctx, 0); !errors.Is(err, errAgain) {
			return p.finish(err)
		}
	}
}

// errAgain ends an incarnation that another must follow.
var errAgain = errors.New("another incarnation must follow")

// finish returns the result of Run, given that of the last incarnation.
func (p *process) finish(err error) error {
	switch {
	case errors.Is(err, context.Canceled):
		err = nil
	case isRevoked(err):
		err = RevokedError{err}
	case errors.Is(err, errs.RolledBack):
		return p.halt(err)
	case err != nil:
		return err // the dead mount keeps applications from writing to the directory below
	}
	p.release()
	return errors.Join(err, mountpoint.DetachStale(p.cfg.Mount, p.cfg.Data))
}

// halt ends a client whose cluster has been rolled back (CM6). Its mount stays behind dead, so that all calls fail.
func (p *process) halt(cause error) error {
	err := p.data.Halt(cause, "Check the work of the programs on this mount, and restart them after you have accepted "+
		"the older state by mounting again: dfs mount "+hint.Quote(p.cfg.Data)+" "+hint.Quote(p.cfg.Mount))
	p.log.Error("stopping", "err", err, "hint", hint.Of(err))
	p.release()
	return err
}

func isRevoked(err error) bool {
	return errors.Is(err, errs.AccessDenied) && errors.As(err, new(dial.Refusal))
}

// backgroundAfter is how long a mount with Config.Background waits for the cluster before it goes on without.
const backgroundAfter = 3 * time.Second

// mountFirst is runIncarnation for a process that has inherited no mount (CM4).
func (p *process) mountFirst(ctx context.Context) error {
	if !p.cfg.Background {
		return p.runIncarnation(ctx, p.cfg.Timeout)
	}
	err := p.runIncarnation(ctx, min(backgroundAfter, cmp.Or(p.cfg.Timeout, backgroundAfter)))
	switch {
	case !errors.As(err, new(connectError)) || ctx.Err() != nil:
		return err
	case errors.Is(err, errs.Busy): // it takes a lease to tell whether the other mount is dead
		return p.runIncarnation(ctx, p.cfg.Timeout)
	case errors.As(err, new(dial.Refusal)), errors.Is(err, errs.RolledBack):
		return err
	}
	p.log.Warn("mounting without the cluster; calls wait until it answers", "reason", err)
	h, failure := fusefs.Reserve(p.mountConfig(nil))
	if failure == nil {
		failure = p.hold(h, 0)
	}
	if failure != nil {
		return failure
	}
	p.setWaiting(err)
	p.announce(h.Spare())
	return errAgain
}

// announce hands a new mount to the keeper, and tells the program.
func (p *process) announce(spare fusefs.Handover) {
	p.announced = true
	p.opts.Keeper.Keep(spare.Connection, spare.State)
	p.ready()
}

// A connectError says why an incarnation has not got as far as mounting.
type connectError struct{ error }

func (e connectError) Unwrap() error { return e.error }

// runIncarnation serves the filesystem once: the mount that is held, or else a new one. timeout limits the
// wait for the cluster. With 0, a held mount waits until it is unmounted or the client is revoked.
func (p *process) runIncarnation(ctx context.Context, timeout time.Duration) error {
	r, err := p.connect(ctx, timeout)
	if err != nil {
		return p.retryConnect(ctx, err)
	}
	s := r.session
	defer p.disconnect(r)
	server, err := p.mount(r)
	if err != nil {
		p.detach(s)
		return cmp.Or(rolledBack(s), err)
	}
	if c := p.cfg; p.opts.LimitMemory {
		s.running.Go(func() { c.limitMemory(s.ctx, server) })
	}
	p.mu.Lock()
	p.syncIgnored = server.Stats().SyncIgnored
	p.mu.Unlock()
	p.setPhase(control.Serving)
	p.log.Info("serving", "mount", p.cfg.Mount, "incarnation", s.first.Incarnation, "home", s.first.Node)
	p.announce(server.Spare())
	paused, err := p.supervise(ctx, s, server)
	if paused != nil {
		return p.restart(paused, r, server)
	}
	if err != nil {
		return p.abandon(ctx, err, r, server)
	}
	p.setPhase(control.Stopping)
	err = p.unmount(server, r.store)
	p.detach(s)
	return err
}

// rolledBack returns the reason if a session has ended for a rollback, and otherwise nil. The calls that failed
// with the session have less precise errors.
func rolledBack(s *session) error {
	if cause := context.Cause(s.ctx); errors.Is(cause, errs.RolledBack) {
		return cause
	}
	return nil
}

// connect starts an incarnation, and returns its store once that can serve a mount.
func (p *process) connect(ctx context.Context, timeout time.Duration) (*remote, error) {
	ctx, cancel := withTimeout(ctx, timeout)
	defer cancel()
	if p.held != nil {
		gone := p.held.Gone()
		go func() {
			select {
			case <-gone:
				cancel()
			case <-ctx.Done():
			}
		}()
	}
	d, g, err := p.startIncarnation(ctx)
	if err != nil {
		return nil, err
	}
	r := newRemote(newSession(d, g, p.log), &p.cfg.Config, p.journal)
	p.setSession(r.session, r.store, g.Grant)
	if err = g.Skew; err == nil {
		err = r.awaitRoutes(ctx)
	}
	if err != nil {
		if d.Hello.Keep == 0 {
			p.detach(r.session)
		}
		p.disconnect(r)
		return nil, err
	}
	return r, nil
}

func (p *process) disconnect(r *remote) {
	p.setSession(nil, nil, r.first.Grant)
	r.close()
}

// retryConnect returns errAgain, after a pause, if the client must keep trying after an error of connect.
func (p *process) retryConnect(ctx context.Context, err error) error {
	fenced := errors.Is(err, errs.Fenced)
	if errors.Is(err, context.Canceled) || isRevoked(err) || errors.Is(err, errs.RolledBack) ||
		p.held == nil && !fenced {
		return connectError{err}
	}
	p.log.Warn("cannot connect; trying again", "reason", err)
	p.setWaiting(err)
	if fenced && p.held != nil {
		p.held.orphan()
	}
	if !tasks.Sleep(ctx, fusefs.OrphanDelay) {
		return ctx.Err()
	}
	return errAgain
}

// mount serves the held mount, or makes a new one.
func (p *process) mount(r *remote) (*fusefs.Server, error) {
	c := p.mountConfig(r.store)
	grant := &r.first.Grant
	c.Root = grant.Root
	c.Manager = grant.Manager
	c.Tenant = grant.IsTenant()
	c.Purger = purge.Client{Router: r.store.Router}
	c.Watch = r.watch
	if held := p.held; held != nil {
		p.held = nil
		server, err := fusefs.TakeOver(c, held.Handover)
		if err == nil {
			return server, nil
		}
		p.log.Error("aborting the mount; applications must reopen their files", "err", err)
		p.release()
	}
	return fusefs.Mount(c)
}

// abandon ends a mount whose session has failed.
func (p *process) abandon(ctx context.Context, cause error, r *remote, server *fusefs.Server) error {
	r.close() // fails the calls in flight
	fenced := errors.Is(cause, errs.Fenced) && ctx.Err() == nil
	if fenced {
		p.log.Warn("this client was fenced; mounting again", "reason", cause)
	}
	if fenced && p.opts.Keeper.Alive() {
		// The next incarnation gets the same connection, as after a crash, so containers keep their mounts.
		h, err := server.Abandon()
		if err == nil {
			err = p.hold(h, 0)
		}
		if err == nil {
			time.Sleep(fusefs.OrphanDelay)
			return errAgain
		}
		p.log.Warn("cannot keep the mount", "err", err)
	}
	p.release()
	_ = server.Shutdown(true) // it logs its error
	if err := fusefs.Cover(p.mountConfig(nil)); err != nil || !fenced {
		return errors.Join(cause, err)
	}
	return errAgain
}

// startIncarnation asks the cluster for a new incarnation, and records it.
func (p *process) startIncarnation(ctx context.Context) (dial.Dialer, *dial.Greeting, error) {
	d, err := p.data.Dialer(p.cfg.Mount, p.clock)
	if err != nil {
		return d, nil, err
	}
	d.Survey(ctx, slices.Concat(p.cfg.Addresses, p.data.State.Addresses))
	d.Hello.Directory = p.data.Instance()
	d.Hello.Nonce = rand.Text()
	if p.held != nil {
		d.Hello.Keep = p.held.owner
	}
	g, err := d.DialAny(ctx, p.cfg.Addresses, p.data.State.Addresses, clientlink.Mount, p.setWaiting)
	if err != nil {
		return d, nil, err
	}
	if err := p.save(func(s *dial.State) {
		s.Incarnation = g.Incarnation
		s.ReadOnly = g.Grant.ReadOnly
	}); err != nil {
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

func (p *process) mountConfig(store vfs.Store) fusefs.Config {
	c := p.cfg
	return fusefs.Config{
		MountPoint: c.Mount, Source: c.Data, Store: store, Logger: p.log, Overview: p.overview,
		Watchdog: p.opts.Watchdog, Kept: p.opts.Keeper.Alive(),
		Cache: time.Duration(c.Cache), History: c.HistoryAccess(),
		AllowOther: *c.AllowOther, Suid: c.Suid, Dev: c.Dev, Flags: c.Flags,
		ReadOnly: c.Flags.Has(unix.MS_RDONLY) || p.data.State.ReadOnly, NoAtime: c.Flags.Has(unix.MS_NOATIME),
		ReadAhead: readAhead, MaxInodes: c.maxInodes(),
	}
}

// supervise returns when ctx ends or the filesystem is unmounted, with a request if the mount has paused for
// that, or with the reason why it cannot go on. Meanwhile it saves the addresses and the keys of the nodes for
// the next mount.
func (p *process) supervise(ctx context.Context, s *session, server *fusefs.Server) (*restartRequest, error) {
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
			return nil, nil
		case <-server.Done():
			return nil, server.Wait()
		case <-s.ctx.Done():
			return nil, context.Cause(s.ctx)
		case r := <-p.restarts:
			paused, err := p.pause(&r, server)
			r.done <- err
			if paused {
				return &r, nil
			}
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
	server.Disconnect()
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
