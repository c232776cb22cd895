package driver

import (
	"context"
	"errors"
	"slices"
	"time"

	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/mountpoint"
	"dfs/kubernetes/mounter"
)

const (
	repairInterval  = 2 * time.Second
	upgradeInterval = 30 * time.Second // between attempts, each of which may pause the volumes
)

// run upgrades the mounter of an earlier plugin, and then keeps repairing mounts.
func (n *Node) run(ctx context.Context) {
	upgraded, tried := false, time.Time{}
	for ok := true; ok; ok = tasks.Sleep(ctx, repairInterval) {
		names := n.cfg.Mounter.Names()
		if len(names) == 0 { // the mounter may exit
			continue
		}
		if !upgraded && time.Since(tried) > upgradeInterval {
			err := n.cfg.Mounter.Upgrade(ctx)
			if upgraded, tried = err == nil, time.Now(); !upgraded && ctx.Err() == nil {
				n.cfg.Logger.Warn("the volumes continue with the earlier version for now", "reason", hint.Text(err))
			}
		}
		for _, id := range n.suspects(ctx, names) {
			n.locks.ifFree(id, func() {
				if err := n.repair(ctx, id); err != nil && ctx.Err() == nil {
					n.cfg.Logger.Warn("failed to repair a mount", "volume", id, "err", hint.Text(err))
				}
			})
		}
	}
}

// suspects returns the volumes that have no client, or mounts of more than one connection.
func (n *Node) suspects(ctx context.Context, ids []string) []string {
	running, err := n.cfg.Mounter.Mounts(ctx)
	if err != nil {
		return ids // repair reports it
	}
	table, _ := mountpoint.List()
	devices, mixed := map[string]string{}, map[string]bool{}
	for _, m := range table {
		if first, seen := devices[m.Source]; seen && first != m.Device && m.Root == "/" {
			mixed[m.Source] = true
		} else if m.Root == "/" {
			devices[m.Source] = m.Device
		}
	}
	return slices.DeleteFunc(ids, func(id string) bool { return isRunning(running, id) && !mixed[n.cfg.Mounter.Data(id)] })
}

func isRunning(all []mounter.Mount, name string) bool {
	return slices.ContainsFunc(all, func(m mounter.Mount) bool { return m.Name == name })
}

// repair replaces the mounts of a volume whose connection has ended, as it does if the mounter and its keeper are
// both killed. The kubelet would not notice. Running containers keep the dead mount, and get the new one when they
// restart.
//
// It uses the saved credentials, and never asks for new ones, because the volume may have been taken from this machine.
func (n *Node) repair(ctx context.Context, id string) error {
	running, err := n.cfg.Mounter.Mounts(ctx)
	if err != nil {
		return err
	}
	m, err := n.cfg.Mounter.Load(id)
	if !isRunning(running, id) {
		if _, staged := n.cfg.mountAt(m.Path, id); err != nil || !staged { // revoked, or from before a reboot
			return n.cfg.Mounter.Unmount(ctx, id)
		}
		n.cfg.Logger.Warn("mounting a volume again; restart the containers that use it", "volume", id)
		err = n.cfg.Mounter.Mount(ctx, m, "")
	}
	staged, ok := n.cfg.mountAt(m.Path, id)
	if err != nil || !ok {
		return err
	}
	table, err := mountpoint.List()
	for _, old := range table {
		if old.Source == staged.Source && old.Device != staged.Device && old.Root == "/" &&
			mountpoint.HasStale(old.Path, old.Source) {
			err = errors.Join(err, bind(staged, old.Path, old.ReadOnly))
		}
	}
	return err
}
