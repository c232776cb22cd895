package driver

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/mountpoint"
	"dfs/kubernetes/mounter"
	"dfs/kubernetes/volumes"
)

const repairInterval = 2 * time.Second

// The pauses between attempts to get a new client for a volume. An attempt that fails late leaves a revoked client,
// which the cluster remembers for a day. The kubelet waits about as long between its own attempts.
const (
	minRemountPause = 5 * time.Second
	maxRemountPause = 2 * time.Minute
)

// A backoff says when repair may next try to get a new client for a volume. The zero value means at once.
type backoff struct {
	pause time.Duration
	until time.Time
}

// The pauses between attempts to upgrade the mounter, each of which may pause the volumes.
const (
	minUpgradePause = 5 * time.Second
	maxUpgradePause = time.Hour
)

// run upgrades the mounter of an earlier plugin, and keeps repairing mounts.
func (n *Node) run(ctx context.Context) {
	var upgrading sync.WaitGroup
	defer upgrading.Wait()
	upgrading.Go(func() { n.upgrade(ctx) })
	for ok := true; ok; ok = tasks.Sleep(ctx, repairInterval) {
		ids := n.cfg.Mounter.Names()
		if len(ids) == 0 { // the mounter may exit
			continue
		}
		running, err := n.cfg.Mounter.Mounts(ctx)
		table, _ := mountpoint.List()
		for _, id := range ids {
			mounts := n.mountsOf(id, table)
			mixed := slices.ContainsFunc(mounts, func(m mountpoint.Mount) bool { return m.Device != mounts[0].Device })
			if err == nil && (mixed || !isRunning(running, id)) {
				n.locks.ifFree(id, func() {
					if err := n.repair(ctx, id); err != nil && ctx.Err() == nil {
						n.cfg.Logger.Warn("failed to repair a mount", "volume", id, "err", hint.Text(err))
					}
				})
			}
			go n.locks.ifFree("the files of "+id, func() { detachStaleFiles(mounts) }) // it waits during an outage
		}
	}
}

// upgrade returns once the mounter runs this program, or never can.
func (n *Node) upgrade(ctx context.Context) {
	for pause := minUpgradePause; ; pause = min(2*pause, maxUpgradePause) {
		err := n.cfg.Mounter.Upgrade(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		n.cfg.Logger.Warn("the volumes continue with the earlier version", "reason", hint.Text(err))
		if errors.Is(err, errs.NotSupported) || !tasks.Sleep(ctx, pause) {
			return
		}
	}
}

func isRunning(all []mounter.Mount, name string) bool {
	return slices.ContainsFunc(all, func(m mounter.Mount) bool { return m.Name == name })
}

// mountsOf returns the mounts of a volume in a table.
func (n *Node) mountsOf(id string, table []mountpoint.Mount) []mountpoint.Mount {
	source := n.cfg.Mounter.Data(id)
	return slices.DeleteFunc(slices.Clone(table), func(m mountpoint.Mount) bool { return m.Source != source })
}

// repair replaces the mounts of a volume whose connection has ended, as it does if the mounter and its keeper are
// both killed. The kubelet would not notice. Running containers keep the dead mount, and get the new one when they
// restart.
func (n *Node) repair(ctx context.Context, id string) error {
	running, err := n.cfg.Mounter.Mounts(ctx)
	if err != nil {
		return err
	}
	table, err := mountpoint.List()
	if err != nil {
		return err
	}
	mounts := n.mountsOf(id, table)
	m, err := n.cfg.Mounter.Load(id)
	if !isRunning(running, id) {
		switch {
		case len(mounts) == 0 && (err != nil || errors.Is(unix.Access(m.Path, unix.F_OK), unix.ENOENT)):
			n.backoffs.Delete(id)
			return n.cfg.Mounter.Unmount(ctx, id) // the kubelet has forgotten the volume, as it may in a reboot
		case len(mounts) == 0, err != nil, time.Now().Before(n.backoff(id).until):
			return nil
		}
		if err = n.remount(ctx, m); err == nil {
			n.cfg.Logger.Warn("mounted a volume again; restart the containers that use it", "volume", id)
		}
	}
	staged, ok := n.cfg.mountAt(m.Path, id)
	if err != nil || !ok {
		return err
	}
	for _, old := range mounts {
		switch {
		case old.Device == staged.Device || !mountpoint.HasStale(old.Path, old.Source):
		case old.Root == "/":
			err = errors.Join(err, bind(staged, old.Path, old.ReadOnly))
		default: // a subPath, which the kubelet binds again when its container starts
			err = errors.Join(err, mountpoint.Detach(old.Path))
		}
	}
	return err
}

// remount mounts a volume again, with new credentials if necessary, as long as it is attached to this machine.
//
// The saved ones are revoked if the volume was taken away and given back while the machine could not reach the nodes.
// They are missing if an attempt to replace them has failed. They are of no use if this program lacks their format.
func (n *Node) remount(ctx context.Context, m mounter.Mount) error {
	err := n.cfg.Mounter.Mount(ctx, m, "")
	if !errors.Is(err, errs.AccessDenied) && !errors.Is(err, errs.NotFound) && !errors.Is(err, errs.NotSupported) {
		return err
	}
	pause := min(max(2*n.backoff(m.Name).pause, minRemountPause), maxRemountPause)
	if err = n.stage(ctx, m, volumes.PermitPath(m.Name, n.machine)); err == nil {
		return nil
	}
	n.backoffs.Store(m.Name, backoff{pause, time.Now().Add(pause)})
	if kind := errs.KindOf(err); kind == errs.Busy || kind == errs.NotFound {
		return hint.Add(err, "its pods on this machine have lost the volume; delete them")
	}
	return err
}

func (n *Node) backoff(id string) backoff {
	stored, _ := n.backoffs.Load(id)
	b, _ := stored.(backoff)
	return b
}

// detachStaleFiles removes the bind mounts of single files that have failed in a restart of the mounter. The kubelet
// makes those for a subPath. It refuses to start a container with such a mount, and makes a new one if there is none.
func detachStaleFiles(mounts []mountpoint.Mount) {
	for _, m := range mounts {
		var st unix.Statx_t // from the kernel's cache: a call that waits for the cluster would keep the mount busy
		err := unix.Statx(unix.AT_FDCWD, m.Path, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st)
		if err == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR {
			continue
		}
		if _, err := os.Stat(m.Path); errors.Is(err, unix.ESTALE) {
			// mountpoint.Detach would not find it, because the kernel may call its root deleted.
			_ = unix.Unmount(m.Path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) // the next round tries again
		}
	}
}
