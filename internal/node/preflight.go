package node

import (
	"net"

	"dfs/internal/api/control"
	"dfs/internal/fabric/tcp"
	"dfs/internal/host/config"
	"dfs/internal/host/mount"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
	"dfs/internal/node/datadir"
)

// fuseDevice is the path of the kernel's FUSE device.
const fuseDevice = "/dev/fuse"

// preflight checks the configuration, FUSE, the mount point and the addresses before anything is
// modified (ND2). It returns the listeners for peers and for metrics, each nil if not configured. A
// mount or port inherited in a live upgrade is not checked again.
func preflight(c Config, o *Options) (nodes, metrics net.Listener, err error) {
	if err := c.Validate(); err != nil {
		return nil, nil, config.WithHint(err)
	}
	if pid, _ := control.Holder(c.Data); pid != 0 { // CheckFree reports errors
		watchdog.Rescue(pid, c.Mount, c.Data)
	}
	// Check the lock first. If the node is already running, the mount point check would advise
	// unmounting it.
	if err := control.CheckFree(c.Data); err != nil {
		return nil, nil, datadir.WithDiskHint(err, c.Data)
	}
	if err := datadir.CheckInitialized(c.Data); err != nil {
		return nil, nil, err
	}
	_, held := heldMount(o.MountHost)
	if c.Mount != "" && c.Listen == "" && !held { // a node of a cluster starts anyway (ND10)
		if err := mountpoint.CheckFUSE(fuseDevice); err != nil {
			return nil, nil, err
		}
		if err := mountpoint.CheckEmpty(c.Mount, c.Data); err != nil {
			return nil, nil, err
		}
	}
	if c.Listen != "" {
		if nodes, err = listen(c.Listen, o.Upgrade); err != nil {
			return nil, nil, config.WithListenHint(err, c.Listen)
		}
	}
	if c.Metrics != "" {
		if metrics, err = net.Listen("tcp", c.Metrics); err != nil {
			if nodes != nil {
				nodes.Close()
			}
			return nil, nil, config.WithListenHint(err, c.Metrics)
		}
	}
	return nodes, metrics, nil
}

// listen returns the inherited listener if there is one, and otherwise listens on address. The inherited
// port stays open until the node serves, because peers fence a node whose port is closed.
func listen(address string, from *mount.Upgrade) (net.Listener, error) {
	if from == nil || from.Port == nil {
		return tcp.Listen(address)
	}
	return tcp.ListenFile(from.Port)
}
