package fusemount

import (
	"errors"
	"log/slog"
	"time"

	"dfs/fusefs"
	"dfs/internal/fs/purge"
	"dfs/internal/host/config"
	"dfs/internal/host/mount"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// Mounter is a mount.Mounter.
type Mounter struct {
	// Watchdog enables the helper process of package watchdog. The program must call watchdog.Main.
	Watchdog bool
}

func (m Mounter) config(c config.Config, s mount.Services) fusefs.Config {
	standalone := c.Listen == ""
	cache := time.Duration(c.Cache)
	if standalone { // there are no remote changes
		cache = time.Duration(config.MaxCache)
	}
	return fusefs.Config{
		Watchdog:   m.Watchdog,
		Standalone: standalone,
		MountPoint: c.Mount,
		Source:     c.Data,
		Cache:      cache,
		AllowOther: *c.AllowOther,
		Suid:       c.Suid,
		Dev:        c.Dev,
		NoAtime:    c.Atime == config.NoAtime,
		History:    c.HistoryAccess(),
		Store:      s.Store,
		StoreErr:   s.Store.Err,
		Purger:     purge.Client{Router: s.Store.Router},
		Overview:   s.Overview,
		Watch:      s.Watch,
		Logger:     s.Logger,
	}
}

// Mount implements mount.Mounter.
func (m Mounter) Mount(c config.Config, s mount.Services) (mount.Mount, error) {
	server, err := fusefs.Mount(m.config(c, s))
	if err != nil {
		return nil, err
	}
	return &mounted{Server: server, path: c.Mount, log: s.Logger}, nil
}

// Cover implements mount.Mounter.
func (Mounter) Cover(c config.Config) error {
	return fusefs.Cover(fusefs.Config{MountPoint: c.Mount, Source: c.Data, AllowOther: *c.AllowOther})
}

// Hold implements mount.Mounter.
func (m Mounter) Hold(c config.Config, from mount.Handover) (mount.Held, error) {
	h := &held{mounter: m, handover: fusefs.Handover{Connection: from.Connection, State: from.State}}
	if err := h.handover.Hold(time.Duration(c.Soft)); err != nil {
		h.Abort()
		return nil, err
	}
	return h, nil
}

// Format implements mount.Mounter.
func (Mounter) Format() int { return fusefs.HandoverFormat }

type held struct {
	mounter  Mounter
	handover fusefs.Handover
}

func (h *held) Resume(c config.Config, s mount.Services) (mount.Mount, error) {
	server, err := fusefs.TakeOver(h.mounter.config(c, s), h.handover)
	if err != nil {
		return nil, err
	}
	return &mounted{Server: server, path: c.Mount, log: s.Logger}, nil
}

func (h *held) Abort() { h.handover.Close() }

type mounted struct {
	*fusefs.Server
	path string
	log  *slog.Logger
}

func (m *mounted) HandOver() (mount.Handover, error) {
	h, err := m.Server.HandOver()
	return mount.Handover{Connection: h.Connection, State: h.State}, err
}

func (m *mounted) Unmount(failed bool) error { return m.Shutdown(failed) }

func (m *mounted) UnmountIfIdle() error {
	err := m.Server.Unmount(false)
	if !errors.Is(err, errs.Busy) {
		return err
	}
	if m.Mounted() {
		return hint.Add(err, "list the processes that use it: fuser -vm %s", hint.Quote(m.path))
	}
	// The mount is gone whether or not this empties its queue. The node syncs before it leaves, which tells.
	m.log.Warn("leaving though the mount is in use", "mount", m.path, "reason", errors.Join(err, m.Server.Unmount(true)))
	return nil
}

func (m *mounted) Stats() mount.Stats {
	tables := m.Server.Stats()
	stats := mount.Stats{Entries: tables.Nodes + tables.Past + tables.Handles, Failures: m.Failures()}
	stats.SyncIgnored = tables.SyncIgnored
	for _, r := range m.Requests() {
		buckets := map[float64]uint64{}
		for i, n := range r.Buckets {
			buckets[fusefs.LatencyBuckets[i].Seconds()] = n
		}
		stats.Requests = append(stats.Requests, mount.Requests{Name: r.Name, Count: r.Count, Total: r.Total, Buckets: buckets})
	}
	return stats
}
