package node

import (
	"errors"
	"net"
	"slices"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
	"dfs/internal/node/config"
	"dfs/internal/node/datadir"
)

// fuseDevice is the path of the kernel's FUSE device.
const fuseDevice = "/dev/fuse"

// preflight checks the configuration, FUSE, the mount point and the addresses before anything is
// modified (ND2). It returns the listeners for peers and for metrics, each nil if not configured. A
// mount or port inherited in a live upgrade is not checked again.
func preflight(c Config, from *UpgradeState) (nodes, metrics net.Listener, err error) {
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
	if c.Mount != "" && c.Listen == "" && !from.hasMount() { // a node of a cluster starts anyway (ND10)
		if err := mountpoint.CheckFUSE(fuseDevice); err != nil {
			return nil, nil, err
		}
		if err := mountpoint.CheckEmpty(c.Mount, c.Data); err != nil {
			return nil, nil, err
		}
	}
	if c.Listen != "" {
		if err := checkSecure(c); err != nil {
			return nil, nil, err
		}
		if nodes, err = from.listen(c.Listen); err != nil {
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

// checkSecure rejects unencrypted links to other machines, unless c.Insecure is set (ND5).
func checkSecure(c Config) error {
	id, err := datadir.ReadIdentity(c.Data)
	// datadir.Open reports a damaged identity
	if c.Insecure || id.Authority != "" || err != nil && !errors.Is(err, errs.NotFound) {
		return nil
	}
	addresses := []string{c.Listen}
	for _, address := range c.PeerAddresses() {
		addresses = append(addresses, address)
	}
	slices.Sort(addresses)
	for _, address := range addresses {
		if !config.IsLoopback(address) {
			err := errs.New(errs.NotPermitted,
				"%s is not on this machine, and links without certificates would be unencrypted", address)
			return hint.Add(err,
				"create a cluster with certificates: dfs init --help   (or --insecure, if the network is trusted)")
		}
	}
	return nil
}
