package node

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fabric/tcp"
	"dfs/internal/fs/vfs"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/node/mount"
)

// mountKeeper owns the mount of one incarnation, if the node has one. Only stats and obstacle may be used concurrently.
type mountKeeper struct {
	cfg      Config
	mounter  mount.Mounter
	services mount.Services // complete once the node is open
	previous *UpgradeState  // from the previous incarnation, or nil

	current  atomic.Pointer[mount.Mount] // nil while nothing is mounted
	obstacle atomic.Pointer[string]      // what awaitMountPoint is waiting for, or nil
	paused   bool                        // the mount waits for the next incarnation
}

// cover protects the mount point while the node waits for its peers. A standalone node starts too quickly
// to need that.
func (k *mountKeeper) cover() error {
	if k.cfg.Mount == "" || k.cfg.Listen == "" || k.previous.hasMount() {
		return nil
	}
	return k.mounter.Cover(k.cfg)
}

// mustAwaitUnmount reports whether a node of a cluster has a dead mount that only its user may remove.
func mustAwaitUnmount(c Config) bool {
	return c.Mount != "" && c.Listen != "" && mountpoint.HasStale(c.Mount, c.Data) && !mountpoint.HasReplaceable(c.Mount, c.Data)
}

// awaitMountPoint waits until the user has removed a dead mount, and whatever programs then wrote to the directory below
// it. Meanwhile the node acts as one without a mount, because its peers may need its vote, and cannot delete removed
// files without it. It fails with errs.Interrupted if ctx ends.
func (k *mountKeeper) awaitMountPoint(ctx context.Context) error {
	if k.previous.hasMount() || !mustAwaitUnmount(k.cfg) { // a held mount would not answer the probe
		return nil
	}
	var unmounted sync.WaitGroup
	defer unmounted.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	unmounted.Go(func() { vfs.RunUnmounted(ctx, k.services.Store, k.services.Logger) })
	defer k.obstacle.Store(nil)
	for {
		err := mountpoint.Check(k.cfg.Mount, k.cfg.Data)
		if err == nil {
			return nil
		}
		reason := fmt.Sprintf("%v; %s", err, hint.Of(err))
		if last := k.obstacle.Swap(&reason); last == nil || *last != reason {
			k.services.Logger.Error("waiting for the mount point", "reason", err, "hint", hint.Of(err))
		}
		if !tasks.Sleep(ctx, 100*time.Millisecond) {
			return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for the mount point")
		}
	}
}

// resume serves the mount of the previous incarnation, and reports whether there was one and that succeeded.
func (k *mountKeeper) resume() bool {
	defer k.previous.close()
	if !k.previous.hasMount() {
		return false
	}
	m, err := k.previous.held.Resume(k.cfg, k.services)
	if k.previous.held = nil; err != nil {
		k.services.Logger.Error("aborting the mount; applications must reopen their files", "mount", k.cfg.Mount, "err", err)
		return false
	}
	k.current.Store(&m)
	return true
}

// mount mounts the filesystem, if a mount point is configured.
func (k *mountKeeper) mount() error {
	if k.cfg.Mount == "" {
		return nil
	}
	m, err := k.mounter.Mount(k.cfg, k.services)
	if err == nil {
		k.current.Store(&m)
	}
	return err
}

// done returns a channel that is closed when the filesystem is unmounted, or nil without a mount.
func (k *mountKeeper) done() <-chan struct{} {
	if m := k.current.Load(); m != nil {
		return (*m).Done()
	}
	return nil
}

func (k *mountKeeper) pause(ctx context.Context) (err error) {
	if m := k.current.Load(); m != nil {
		err = (*m).Pause(ctx)
	}
	k.paused = err == nil
	return err
}

func (k *mountKeeper) unmount(failed bool) error {
	if m := k.current.Swap(nil); m != nil {
		return (*m).Unmount(failed)
	}
	return nil
}

func (k *mountKeeper) unmountIfIdle() (err error) {
	if m := k.current.Load(); m != nil {
		if err = (*m).UnmountIfIdle(); err == nil {
			k.current.Store(nil)
		}
	}
	return err
}

func (k *mountKeeper) stats() mount.Stats {
	if m := k.current.Load(); m != nil {
		return (*m).Stats()
	}
	return mount.Stats{}
}

// export returns the state for the next incarnation. The mount must be paused, and the engines stopped.
func (k *mountKeeper) export(listener net.Listener) (_ *UpgradeState, err error) {
	s := &UpgradeState{incarnation: k.services.Store.Incarnation()}
	if m := k.current.Load(); m != nil {
		h, err := (*m).HandOver()
		if err != nil {
			return nil, err
		}
		s.mount = &h
	}
	if listener != nil {
		if s.port, err = tcp.DupListener(listener); err != nil {
			s.close()
			return nil, errs.Wrap(errs.IO, err, "duplicate the listening socket")
		}
	}
	return s, nil
}
