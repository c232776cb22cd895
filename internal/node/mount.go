package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"time"

	"dfs/fusefs"
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/fabric/tcp"
	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/purge"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/config"
	"dfs/internal/node/datadir"
)

// mounter owns the FUSE mount of one incarnation. Only requests may be called concurrently.
type mounter struct {
	cfg      Config
	data     *datadir.Dir
	log      *slog.Logger
	watchdog bool           // see Options.Watchdog
	store    *fsstore.Store // set once the engine is open
	overview func(context.Context) (*control.Overview, error)
	watch    func(context.Context, mountcall.WatchRequest, ids.Ino) (mountcall.WatchReply, error)

	previous  *UpgradeState                 // from the previous incarnation, or nil
	inherited *fusefs.Server                // taken over from previous and not yet resumed
	mounted   atomic.Pointer[fusefs.Server] // the latest mount

	paused bool // the mount waits for the next incarnation; see instance.pauseForRepair
}

// mount mounts the filesystem. It returns nil if no mount point is configured.
func (m *mounter) mount() (*fusefs.Server, error) {
	if m.cfg.Mount == "" {
		return nil, nil
	}
	server, err := fusefs.Mount(m.mountConfig())
	m.mounted.Store(server)
	return server, err
}

// mountConfig returns the configuration of the mount. It lacks the Store until that is open.
func (m *mounter) mountConfig() fusefs.Config {
	c := fusefs.Config{
		Watchdog:   m.watchdog,
		Standalone: m.cfg.Listen == "",
		MountPoint: m.cfg.Mount,
		Source:     m.data.Path,
		Strict:     m.cfg.Consistency == config.Strict,
		Cache:      m.cacheTimeout(),
		AllowOther: *m.cfg.AllowOther,
		Suid:       m.cfg.Suid,
		Dev:        m.cfg.Dev,
		NoAtime:    m.cfg.Atime == config.NoAtime,
		Logger:     m.log,
		History:    m.cfg.HistoryAccess(),
		Overview:   m.overview,
		Watch: func(ctx context.Context, req mountcall.WatchRequest) (mountcall.WatchReply, error) {
			return m.watch(ctx, req, 0)
		},
	}
	if m.store != nil {
		c.Store, c.StoreErr, c.Purger = m.store, m.store.Err, purge.Client{Router: m.store.Router}
	}
	return c
}

// cover puts a dead mount on the mount point, so that applications cannot write to the underlying
// directory while the node waits for its peers. A standalone node starts too quickly to need it.
func (m *mounter) cover() error {
	if m.cfg.Mount == "" || m.cfg.Listen == "" || m.previous.hasMount() {
		return nil
	}
	return fusefs.Cover(fusefs.Config{MountPoint: m.cfg.Mount, Source: m.data.Path, AllowOther: *m.cfg.AllowOther})
}

// cacheTimeout returns how long the kernel may cache dentries and attributes. A standalone node
// uses the maximum, since there are no remote changes.
func (m *mounter) cacheTimeout() time.Duration {
	if m.cfg.Listen == "" {
		return time.Duration(config.MaxCache)
	}
	return time.Duration(m.cfg.Cache)
}

// unmount removes the mount. A busy mount is detached. After a failure it is aborted instead, because
// the node cannot serve the requests that an unmount would wait for.
func (m *mounter) unmount(server *fusefs.Server, failed bool) {
	if server == nil {
		return
	}
	var err error
	if failed && os.Geteuid() == 0 {
		m.log.Warn("aborting the mount; applications must reopen their files", "mount", m.cfg.Mount)
		err = server.Abort()
	} else if err = server.Unmount(false); errors.Is(err, errs.Busy) {
		m.log.Warn("the mount is in use; detaching it", "mount", m.cfg.Mount, "reason", err)
		err = server.Unmount(true)
	}
	if err != nil {
		m.log.Error("unmount failed", "mount", m.cfg.Mount, "err", err)
	}
}

// unmountIfIdle unmounts, or fails with errs.Busy if the mount is in use. Use from other mount
// namespaces, such as containers, does not count.
func (m *mounter) unmountIfIdle(server *fusefs.Server) error {
	err := server.Unmount(false)
	if !errors.Is(err, errs.Busy) {
		return err
	}
	if server.Mounted() {
		return hint.Add(err, "list the processes that use it: fuser -vm %s", hint.Quote(m.cfg.Mount))
	}
	m.log.Warn("leaving though the mount is in use", "mount", m.cfg.Mount, "reason", err)
	return nil
}

// requests returns the FUSE request statistics, or nil without a mount.
func (m *mounter) requests() []fusefs.RequestCount {
	if s := m.mounted.Load(); s != nil {
		return s.Requests()
	}
	return nil
}

// takeOver adopts the mount of the previous incarnation, if any. If that fails, the node later creates a
// new one.
func (m *mounter) takeOver() (err error) {
	if !m.previous.hasMount() {
		return nil
	}
	h := *m.previous.mount
	m.previous.mount = nil
	if m.inherited, err = fusefs.TakeOver(m.mountConfig(), h); err == nil {
		return nil
	}
	m.log.Error("aborting the mount; applications must reopen their files", "mount", m.cfg.Mount, "err", err)
	m.previous.close()
	m.store.SetIncarnation(m.data.Incarnation)
	return m.cover()
}

// resumeInherited starts serving the inherited mount and returns it, or nil if there is none. As
// usual, requests block until there is a view.
func (m *mounter) resumeInherited() *fusefs.Server {
	server := m.inherited
	if server != nil {
		m.inherited = nil
		m.previous.close()
		m.mounted.Store(server)
		server.Continue()
	}
	return server
}

// abortInherited aborts an inherited mount that was never resumed.
func (m *mounter) abortInherited() {
	if m.inherited != nil {
		m.log.Warn("aborting the mount; applications must reopen their files", "mount", m.cfg.Mount)
		m.inherited.Abandon()
		m.inherited = nil
	}
}

// exportState returns the state for the next incarnation. The engine must have stopped.
func (m *mounter) exportState(listener net.Listener) (*UpgradeState, error) {
	e := &UpgradeState{incarnation: m.store.Incarnation()}
	if server := m.mounted.Load(); server != nil {
		h, err := server.HandOver()
		if err != nil {
			return nil, err
		}
		e.mount = &h
	}
	if listener == nil {
		return e, nil
	}
	var err error
	if e.port, err = tcp.DupListener(listener); err != nil {
		e.close()
		return nil, errs.Wrap(errs.IO, err, "duplicate the listening socket")
	}
	return e, nil
}
