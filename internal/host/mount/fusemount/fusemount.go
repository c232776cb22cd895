package fusemount

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs"
	"dfs/internal/api/control"
	"dfs/internal/fs/purge"
	"dfs/internal/host/config"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/watchdog"
)

// Host is the mount.Host of one mount point. The zero value has no mount, and starts no helper process.
type Host struct {
	// Watchdog enables the helper process of package watchdog. The program must call watchdog.Main.
	Watchdog bool
	// Keeper, if it is not nil, restarts the process when it dies.
	Keeper *watchdog.Keeper

	cfg    mount.Config                  // of the served or held mount
	server atomic.Pointer[fusefs.Server] // nil unless the mount is served
	held   *fusefs.Handover              // nil unless the mount is held
	owner  uint32                        // the incarnation that owns the mount's locks, or 0
	due    time.Time                     // Resume waits until then; see fusefs.OrphanDelay
	kept   bool                          // the keeper may have a connection
}

var _ mount.Host = (*Host)(nil)

// config returns the configuration for a mount that has no Store.
func (h *Host) config(c mount.Config) fusefs.Config {
	cache := time.Duration(c.Cache)
	if c.Standalone { // there are no remote changes
		cache = time.Duration(config.MaxCache)
	}
	var keep func(fusefs.Handover)
	if h.Keeper.Alive() {
		keep = func(spare fusefs.Handover) {
			if h.kept { // a new mount waits for Announce
				h.keep(spare)
			}
		}
	}
	return fusefs.Config{
		Watchdog:   h.Watchdog,
		Keep:       keep,
		Standalone: c.Standalone,
		MountPoint: c.Mount,
		Source:     c.Data,
		Cache:      cache,
		AllowOther: *c.AllowOther,
		Suid:       c.Suid,
		Dev:        c.Dev,
		Flags:      c.Flags,
		ReadOnly:   c.Flags.Has(unix.MS_RDONLY),
		NoAtime:    c.Flags.Has(unix.MS_NOATIME),
		History:    c.HistoryAccess(),
		ReadAhead:  c.ReadAhead,
		MaxInodes:  c.MaxInodes,
		Logger:     c.Logger,
	}
}

// serve calls start, which must return a Server for the mount.
func (h *Host) serve(c mount.Config, s mount.Services, start func(fusefs.Config) (*fusefs.Server, error)) error {
	cfg := h.config(c)
	cfg.Identity = s.Identity
	cfg.Store = s.Store
	cfg.StoreErr = s.StoreErr
	cfg.Purger = purge.Client{Router: s.Store.Router}
	cfg.Overview = s.Overview
	cfg.Watch = s.Watch
	cfg.Root = s.Root
	cfg.Manager = s.Manager
	cfg.Tenant = s.Tenant
	server, err := start(cfg)
	if err != nil {
		return err
	}
	h.cfg = c
	h.owner = s.Store.Incarnation()
	h.server.Store(server)
	return nil
}

func (h *Host) keep(spare fusefs.Handover) {
	h.kept = true
	h.Keeper.Keep(spare.Connection, spare.State)
}

// Announce gives a new, served mount to the keeper. The command that has started the keeper returns at that moment, so
// the process must be ready for its user.
func (h *Host) Announce() {
	if !h.kept {
		h.keep(h.server.Load().Spare())
	}
}

// Mount implements mount.Host.
func (h *Host) Mount(c mount.Config, s mount.Services) error { return h.serve(c, s, fusefs.Mount) }

// Cover implements mount.Host.
func (h *Host) Cover(c mount.Config) error { return fusefs.Cover(h.config(c)) }

// Reserve makes a mount that is held from the start.
func (h *Host) Reserve(c mount.Config) error {
	reserved, err := fusefs.Reserve(h.config(c))
	if err == nil {
		err = h.hold(c, reserved, 0)
	}
	if err == nil {
		h.keep(h.held.Spare())
	}
	return err
}

// Restarted returns the argument for Hold if the keeper has restarted this process, and otherwise nil.
func (h *Host) Restarted() *mount.Upgrade {
	conn, state, restarted := h.Keeper.Inherit()
	switch {
	case !restarted:
		return nil
	case conn < 0:
		return &mount.Upgrade{}
	}
	return &mount.Upgrade{Mount: &mount.Handover{Connection: conn, State: state}}
}

// Hold implements mount.Host.
func (h *Host) Hold(c mount.Config, u *mount.Upgrade) {
	if u.Mount == nil {
		return
	}
	from := fusefs.Handover{Connection: u.Mount.Connection, State: u.Mount.State}
	u.Mount = nil
	h.kept = true // by an earlier binary or process
	if err := h.hold(c, from, u.Incarnation); err != nil {
		logAbort(c, err)
	}
}

// hold takes ownership of from, even if it fails.
func (h *Host) hold(c mount.Config, from fusefs.Handover, owner uint32) error {
	h.cfg = c
	h.held = &from
	h.owner = owner
	err := h.held.Hold(h.config(c), time.Duration(c.Soft))
	if err != nil {
		h.Release()
	}
	return err
}

func logAbort(c mount.Config, err error) {
	c.Logger.Error("aborting the mount; applications must reopen their files", "mount", c.Mount, "err", err)
}

// Held implements mount.Host.
func (h *Host) Held() (owner uint32, held bool) {
	if h.held == nil {
		return 0, false
	}
	return h.owner, true
}

// Orphan implements mount.Host.
func (h *Host) Orphan() {
	if h.held != nil && h.owner != 0 {
		h.held.Orphan()
		h.owner = 0
		h.due = time.Now().Add(fusefs.OrphanDelay)
	}
}

// Resume implements mount.Host.
func (h *Host) Resume(c mount.Config, s mount.Services) bool {
	if h.held == nil {
		return false
	}
	time.Sleep(time.Until(h.due))
	from := *h.held
	h.held = nil
	err := h.serve(c, s, func(cfg fusefs.Config) (*fusefs.Server, error) { return fusefs.TakeOver(cfg, from) })
	if err != nil {
		logAbort(c, err)
		h.Release()
	}
	return err == nil
}

// Close drops the held mount, if there is one. The keeper can still pass the mount to the next process.
func (h *Host) Close() {
	if h.held != nil {
		h.held.Close()
		h.held = nil
	}
}

// Release implements mount.Host.
func (h *Host) Release() {
	h.Close()
	if h.kept {
		h.kept = false
		h.Keeper.Keep(-1, nil)
	}
}

// Serving implements mount.Host.
func (h *Host) Serving() bool { return h.server.Load() != nil }

// Done implements mount.Host.
func (h *Host) Done() <-chan struct{} {
	if server := h.server.Load(); server != nil {
		return server.Done()
	}
	if h.held != nil {
		return h.held.Gone()
	}
	return nil
}

// Wait implements mount.Host.
func (h *Host) Wait() error { return h.server.Load().Wait() }

// Forget implements mount.Host.
func (h *Host) Forget() { h.server.Store(nil) }

// Mounted implements mount.Host.
func (h *Host) Mounted() bool { return h.server.Load().Mounted() }

// Pause implements mount.Host.
func (h *Host) Pause(ctx context.Context) error { return h.server.Load().Pause(ctx) }

// HandOver implements mount.Host.
func (h *Host) HandOver(handover int) (*mount.Upgrade, error) {
	from, err := h.server.Swap(nil).HandOver(cmp.Or(handover, fusefs.HandoverFormat))
	if err != nil {
		return nil, err
	}
	return &mount.Upgrade{Incarnation: h.owner, Mount: &mount.Handover{Connection: from.Connection, State: from.State}}, nil
}

// Abandon implements mount.Host.
func (h *Host) Abandon() bool {
	from, err := h.server.Load().Abandon()
	if err == nil {
		err = h.hold(h.cfg, from, 0)
	}
	if err != nil {
		h.cfg.Logger.Warn("cannot keep the mount", "err", err)
		return false
	}
	h.server.Store(nil)
	h.due = time.Now().Add(fusefs.OrphanDelay)
	return true
}

// Abort implements mount.Host.
func (h *Host) Abort() {
	h.Release()
	_ = h.server.Swap(nil).Shutdown(true) // Shutdown logs its error
}

// Unmount implements mount.Host.
func (h *Host) Unmount() error { return h.server.Load().Shutdown(false) }

// Disconnect follows Unmount in a process that goes on. It stops serving the programs that still use the mount.
func (h *Host) Disconnect() { h.server.Swap(nil).Disconnect() }

// UnmountIfIdle implements mount.Host.
func (h *Host) UnmountIfIdle() error {
	server := h.server.Load()
	err := server.Unmount(false)
	if !errors.Is(err, errs.Busy) {
		return err
	}
	if server.Mounted() {
		return hint.Add(err, "list the processes that use it: fuser -vm %s", hint.Quote(h.cfg.Mount))
	}
	// The mount is gone whether or not this empties its queue. The node syncs before it leaves, which tells.
	err = errors.Join(err, server.Unmount(true))
	h.cfg.Logger.Warn("leaving though the mount is in use", "mount", h.cfg.Mount, "reason", err)
	return nil
}

// Handovers implements mount.Host.
func (*Host) Handovers() []int { return fusefs.Handovers() }

// Stats implements mount.Host.
func (h *Host) Stats() mount.Stats {
	server := h.server.Load()
	if server == nil {
		return mount.Stats{}
	}
	tables := server.Stats()
	stats := mount.Stats{Inodes: tables.Nodes + tables.Past, Handles: tables.Handles, Failures: server.Failures()}
	for _, feature := range server.Limits() {
		stats.Limits = append(stats.Limits, control.Limit{Lacks: feature.Name, Text: feature.Limit})
	}
	for _, r := range server.Requests() {
		buckets := map[float64]uint64{}
		for i, n := range r.Buckets {
			buckets[fusefs.LatencyBuckets[i].Seconds()] = n
		}
		stats.Requests = append(stats.Requests, mount.Requests{Name: r.Name, Count: r.Count, Total: r.Total, Buckets: buckets})
	}
	return stats
}
