package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"dfs/fusefs"
	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/client/dial"
	"dfs/internal/fs/fsstore"
	"dfs/internal/host/diagnostics"
	"dfs/internal/host/mount"
	"dfs/internal/host/mount/fusemount"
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

// readAhead keeps enough reads in flight for the disks of a striped file. More would slow random
// access to mappings, for which the kernel reads as much around a fault.
const readAhead = 6 << 20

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
	recent  *diagnostics.Log // the end of log
	clock   *clock.Clock
	started time.Time
	stop    context.CancelFunc
	data    *dial.Dir // its state changes only on the goroutine of Run, under mu
	journal *os.File  // see fsstore.OpenJournal

	restarts chan restartRequest
	host     *fusemount.Host
	endpoint endpoint // only for the goroutine of Run
	ready    func()   // calls opts.Ready once for each binary; only for the goroutine of Run

	mu      sync.Mutex
	cfg     Config // changes only on the goroutine of Run
	phase   control.Phase
	since   time.Time      // of phase
	waiting error          // why there is no session
	session *session       // nil between incarnations
	store   *fsstore.Store // of session
	grant   clientlink.Grant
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
	recent := new(diagnostics.Log)
	p := &process{
		cfg: c, opts: o, recent: recent,
		log:   lograte.Limit(recent.Tee(o.Logger)).With("client", data.State.Client.ClientNumber()),
		clock: wall, started: wall.Time(), host: &fusemount.Host{Watchdog: o.Watchdog, Keeper: o.Keeper},
		stop: stop, data: data, journal: journal, phase: control.Starting, restarts: make(chan restartRequest),
	}
	p.ready = sync.OnceFunc(o.Ready)
	inherited, err := p.inherit()
	if err != nil {
		return err
	}
	defer p.serveMetrics("")
	if inherited {
		p.resumeMetrics()
	} else if err := p.serveMetrics(c.Metrics); err != nil {
		return err
	}
	api, err := control.Serve(c.Data, p.handler())
	if err != nil {
		p.host.Close()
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
	p.host.Release()
	return errors.Join(err, mountpoint.DetachStale(p.cfg.Mount, p.cfg.Data))
}

// halt ends a client whose cluster has been rolled back (CM6). Its mount stays behind dead, so that all calls fail.
func (p *process) halt(cause error) error {
	err := p.data.Halt(cause, "Check the work of the programs on this mount, and restart them after you have accepted "+
		"the older state by mounting again: dfs mount "+hint.Quote(p.cfg.Data)+" "+hint.Quote(p.cfg.Mount))
	p.log.Error("stopping", "err", err, "hint", hint.Of(err))
	p.host.Release()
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
	p.setWaiting(err)
	if err := p.host.Reserve(p.mountConfig()); err != nil {
		return err
	}
	p.ready()
	return errAgain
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
	if err := p.mount(r); err != nil {
		p.detach(s)
		return cmp.Or(rolledBack(s), err)
	}
	if c := p.cfg; p.opts.LimitMemory {
		s.running.Go(func() { c.limitMemory(s.ctx, p.host) })
	}
	p.setPhase(control.Serving)
	p.log.Info("serving", "mount", p.cfg.Mount, "incarnation", s.first.Incarnation, "home", s.first.Node)
	p.host.Announce()
	p.ready()
	paused, err := p.supervise(ctx, s)
	if paused != nil {
		return p.restart(paused, r)
	}
	if err != nil {
		return p.abandon(ctx, err, r)
	}
	p.setPhase(control.Stopping)
	err = p.unmount(r.store)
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
	if gone := p.host.Done(); gone != nil {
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

// reconnectPause separates two attempts to start an incarnation.
const reconnectPause = time.Second

// retryConnect returns errAgain, after a pause, if the client must keep trying after an error of connect.
func (p *process) retryConnect(ctx context.Context, err error) error {
	fenced := errors.Is(err, errs.Fenced)
	_, held := p.host.Held()
	if errors.Is(err, context.Canceled) || isRevoked(err) || errors.Is(err, errs.RolledBack) ||
		!held && !fenced {
		return connectError{err}
	}
	p.log.Warn("cannot connect; trying again", "reason", err)
	p.setWaiting(err)
	if fenced {
		p.host.Orphan()
	}
	if !tasks.Sleep(ctx, reconnectPause) {
		return ctx.Err()
	}
	return errAgain
}

// mount serves the held mount, or makes a new one.
func (p *process) mount(r *remote) error {
	grant := &r.first.Grant
	s := mount.Services{
		Identity: fmt.Sprintf("client %d of %v", p.data.State.Client, p.data.State.Authority),
		Store:    r.store, Overview: p.overview, Watch: r.watch,
		Root: grant.Root, Manager: grant.Manager, Tenant: grant.IsTenant(),
	}
	if p.host.Resume(p.mountConfig(), s) {
		return nil
	}
	return p.host.Mount(p.mountConfig(), s)
}

// abandon ends an incarnation whose session has failed.
func (p *process) abandon(ctx context.Context, cause error, r *remote) error {
	r.close() // fails the calls in flight
	fenced := errors.Is(cause, errs.Fenced) && ctx.Err() == nil
	if fenced {
		p.log.Warn("this client was fenced; mounting again", "reason", cause)
		if p.host.Abandon() {
			return errAgain
		}
	}
	p.host.Abort()
	if err := p.host.Cover(p.mountConfig()); err != nil || !fenced {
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
	d.Hello.Keep, _ = p.host.Held()
	g, err := d.DialAny(ctx, p.cfg.Addresses, p.data.State.Addresses, clientlink.Mount, p.setWaiting)
	if err != nil {
		return d, nil, err
	}
	if err := p.save(func(s *dial.State) {
		s.Incarnation = g.Incarnation
		s.UseFormat(g.Format)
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

func (p *process) mountConfig() mount.Config {
	c := p.cfg
	return mount.Config{
		Config: c.Config, Flags: p.mountFlags(c), ReadAhead: readAhead, MaxInodes: c.maxInodes(), Logger: p.log,
	}
}

// mountFlags returns the flags of c, as far as the client's token allows them.
func (p *process) mountFlags(c Config) mountpoint.Flags {
	if p.data.State.ReadOnly {
		c.Flags.Set("ro")
	}
	return c.Flags
}

// supervise returns when ctx ends or the filesystem is unmounted, with a request if the mount has paused for
// that, or with the reason why it cannot go on. Meanwhile it saves the addresses and the keys of the nodes for
// the next mount.
func (p *process) supervise(ctx context.Context, s *session) (*restartRequest, error) {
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
		case <-p.host.Done():
			return nil, p.host.Wait()
		case <-s.ctx.Done():
			return nil, context.Cause(s.ctx)
		case r := <-p.restarts:
			paused, err := p.pause(&r)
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
func (p *process) unmount(store fusefs.Store) error {
	failure := p.host.Unmount()
	ctx, cancel := context.WithTimeout(context.Background(), finalTimeout)
	defer cancel()
	if err := store.Sync(ctx); err != nil {
		p.log.Warn("stopped before all writes were durable", "err", err)
	}
	p.host.Disconnect()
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
