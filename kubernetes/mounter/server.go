package mounter

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/client"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/watchdog"
	"dfs/internal/rpc"
)

const (
	// maxIdle is how long a mounter runs without clients. It then exits, so that a removed driver leaves nothing.
	maxIdle = time.Minute
	// syncTimeout bounds the wait for the cluster before an unmount.
	syncTimeout = 10 * time.Second
)

// A server is the state of the mounter process.
type server struct {
	state   State
	version string
	log     *slog.Logger
	keeper  *watchdog.Keeper

	// changing is held for writing by an upgrade and for reading while a client is added or removed.
	changing sync.RWMutex

	mu        sync.Mutex
	clients   map[string]*served
	lastUse   time.Time // when there was last a client or a request
	retired   bool
	upgrading *barrier // nil unless the clients are pausing for an upgrade
}

// A served is a client that is starting or running.
type served struct {
	Mount
	stop  context.CancelFunc
	ready chan struct{} // closed when it has mounted
	done  chan struct{} // closed when it has ended
	err   error         // valid after done
}

// Serve is the mounter. It continues the mounts of its predecessor, and returns nil when it has been idle for a
// minute. version is shown in the status of its clients. The program must call watchdog.Main.
//
// If ctx ends, it makes the changes so far durable, and fails without unmounting. The process must then exit with
// an error, so that the keeper restarts it: pods could never get their volumes back from an unmount.
func Serve(ctx context.Context, state State, version string) error {
	upgrades, err := inheritUpgrades() // before any child could inherit their descriptors
	if err != nil {
		return err
	}
	lock, err := control.TakeLock(string(state))
	if err != nil {
		return err
	}
	defer lock.Release()
	useResolver(state.file(resolverName))
	s := &server{
		state: state, version: version, log: newLogger(slog.LevelInfo), keeper: watchdog.FindKeeper(),
		clients: map[string]*served{}, lastUse: time.Now(),
	}
	for _, name := range s.keeper.Inherited() {
		s.resume(name, nil)
	}
	for name, u := range upgrades {
		s.resume(name, u)
	}
	api, err := control.Serve(string(state), s.handler())
	if err != nil {
		return err
	}
	defer api.Close()
	s.keeper.Keep(-1, nil) // Start waits for this
	s.log.Info("the mounter is running", "version", version, "pid", os.Getpid())
	for tasks.Sleep(ctx, time.Second) {
		if s.retireIfIdle() {
			return nil
		}
	}
	var syncing sync.WaitGroup
	for _, c := range s.all() {
		syncing.Go(func() { _ = s.sync(context.Background(), c) }) // otherwise it is as in a crash
	}
	syncing.Wait()
	return errs.New(errs.Interrupted, "the mounter was told to stop, and leaves its mounts to its keeper")
}

// retireIfIdle reports whether the mounter should exit. If so, it accepts no further client.
func (s *server) retireIfIdle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.clients) > 0 {
		s.lastUse = time.Now()
	}
	s.retired = time.Since(s.lastUse) > maxIdle
	return s.retired
}

func newLogger(level slog.Level) *slog.Logger {
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
}

func (s *server) handler() rpc.Handler {
	mux := rpc.Mux{}
	listMethod.Handle(mux, func(context.Context, rpc.None) (all []Mount, _ error) {
		for _, c := range s.all() {
			all = append(all, c.Mount)
		}
		return all, nil
	})
	mountMethod.Handle(mux, func(ctx context.Context, req mountRequest) (none rpc.None, _ error) {
		return none, s.mount(ctx, req)
	})
	unmountMethod.Handle(mux, func(ctx context.Context, name string) (none rpc.None, _ error) {
		return none, s.unmount(ctx, name)
	})
	upgradeMethod.Handle(mux, func(ctx context.Context, none rpc.None) (rpc.None, error) { return none, s.upgrade(ctx) })
	return mux.Serve
}

// all returns the clients in the order of their names.
func (s *server) all() (all []*served) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastUse = time.Now()
	for _, c := range s.clients {
		all = append(all, c)
	}
	slices.SortFunc(all, func(a, b *served) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// resume starts a client whose mount comes from the keeper or, unless u is nil, from an upgrade.
func (s *server) resume(name string, u *mount.Upgrade) {
	m, err := s.state.Load(name)
	if err != nil {
		s.log.Error("cannot continue a mount", "volume", name, "err", err)
		s.release(name, u)
		return
	}
	s.start(m, "", u)
}

// start returns the client with the name of m, after starting it if there is none. It returns nil if the mounter has
// retired.
func (s *server) start(m Mount, token string, u *mount.Upgrade) *served {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.clients[m.Name]; c != nil || s.retired {
		return c
	}
	ctx, stop := context.WithCancel(context.Background())
	c := &served{Mount: m, stop: stop, ready: make(chan struct{}), done: make(chan struct{})}
	s.clients[m.Name] = c
	go func() {
		defer close(c.done)
		defer stop()
		c.err = s.run(ctx, c, token, u)
		if c.err != nil {
			s.log.Error("a mount has ended", "volume", m.Name, "err", c.err)
		}
		s.release(m.Name, u)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.clients, m.Name)
	}()
	return c
}

// run serves a client until it ends. With a token it first replaces the credentials.
func (s *server) run(ctx context.Context, c *served, token string, u *mount.Upgrade) error {
	cfg, err := client.NewConfig(s.state.Data(c.Name), c.Path, c.Options, true)
	if err != nil {
		return err
	}
	// A client that has halted accepts the older state with new credentials or a new mount, but not with a mount that
	// it inherits. Only the removal of its note shows that it has.
	halted := control.Halted(s.state.Data(c.Name))
	warnIfAccepted := sync.OnceFunc(func() {
		if halted != nil && control.Halted(s.state.Data(c.Name)) == nil {
			s.log.Warn("accepting the older state of a cluster that was rolled back; check the work of the volume's pods",
				"volume", c.Name, "reason", halted)
		}
	})
	defer warnIfAccepted()
	if token != "" {
		if err := s.state.reset(c.Mount); err != nil {
			return err
		}
		if err := client.Enroll(ctx, token, cfg); err != nil {
			return err
		}
	}
	return client.Run(ctx, cfg, client.Options{
		Program: s.version, Logger: newLogger(cfg.Level()).With("volume", c.Name),
		Ready: sync.OnceFunc(func() {
			warnIfAccepted()
			close(c.ready)
		}),
		Watchdog: true, Keeper: s.keeper.For(c.Name), Upgrade: u, Reload: s.reload(c.Name),
	})
}

// release closes what is left of a connection that no client serves. Its callers would otherwise wait for ever.
func (s *server) release(name string, u *mount.Upgrade) {
	if u != nil {
		u.Close()
	}
	keeper := s.keeper.For(name)
	if conn, _, _ := keeper.Inherit(); conn >= 0 {
		unix.Close(conn)
	}
	keeper.Keep(-1, nil)
}

func (s *server) mount(ctx context.Context, req mountRequest) error {
	s.changing.RLock()
	defer s.changing.RUnlock()
	if err := s.checkOptions(req.Mount); err != nil {
		return err
	}
	c := s.start(req.Mount, req.Token, nil)
	if c == nil {
		return errStopping
	} else if c.Mount != req.Mount {
		return errs.New(errs.Exists, "%s is already mounted at %s, with the options %q", c.Name, c.Path, c.Options)
	}
	select {
	case <-c.ready:
		return nil
	case <-c.done:
		return cmp.Or(c.err, errs.New(errs.Unavailable, "the mount of %s has just ended", c.Name))
	case <-ctx.Done():
		return errStopping
	}
}

// checkOptions refuses a new mount with an option that only a newer plugin knows. A client ignores such an option, so
// that a volume which is in use outlasts a downgrade.
func (s *server) checkOptions(m Mount) error {
	if saved, err := s.state.Load(m.Name); err == nil && saved == m {
		return nil
	}
	_, err := client.NewConfig(s.state.Data(m.Name), m.Path, m.Options, false)
	return hint.Add(err, "the mounter on this machine runs dfs %s; the plugin's log says why it was not upgraded", s.version)
}

var errStopping = errs.New(errs.Unavailable, "the mounter is stopping")

func (s *server) unmount(ctx context.Context, name string) error {
	s.changing.RLock()
	defer s.changing.RUnlock()
	s.mu.Lock()
	c := s.clients[name]
	s.mu.Unlock()
	if c != nil {
		if err := s.sync(ctx, c); err != nil {
			return err
		}
		c.stop()
		if <-c.done; errs.KindOf(c.err) == errs.IO { // the next attempt succeeds, but the loss must be seen
			return c.err
		}
	}
	return os.RemoveAll(s.state.Data(name))
}

// sync waits until the changes through a mount are durable, or the client has ended.
func (s *server) sync(ctx context.Context, c *served) error {
	if !tasks.Closed(c.ready) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	_, err := control.Sync.Call(ctx, s.state.Data(c.Name), rpc.None{})
	switch {
	case err == nil, tasks.Closed(c.done), errors.Is(err, control.ErrNotRunning):
		return nil
	case ctx.Err() != nil:
		err = errors.New("the cluster does not answer")
	}
	return errs.New(errs.Unavailable, "%s stays mounted, because its last changes are not durable yet: %v", c.Name, err)
}
