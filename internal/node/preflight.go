package node

import (
	"errors"
	"io/fs"
	"net"
	"slices"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/mountpoint"
	"dfs/internal/watchdog"

	"golang.org/x/sys/unix"
)

// fuseDevice is where the kernel offers FUSE.
const fuseDevice = "/dev/fuse"

// preflight checks what can be checked before anything is changed (ND2): the configuration, FUSE, the mount
// point and the addresses. What it returns listens on them: nodes is nil for a node alone, metrics if nobody may ask for them.
// What the node has from its last life needs no check.
func preflight(c Config, from *Estate) (nodes, metrics net.Listener, err error) {
	if err := c.Validate(); err != nil {
		return nil, nil, adviseConfig(err)
	}
	if pid, _ := control.Holder(c.Data); pid != 0 { // CheckFree reports errors
		watchdog.Rescue(pid, c.Mount, c.Data)
	}
	// Who starts a node twice must not be told to take away its mount.
	if err := control.CheckFree(c.Data); err != nil {
		return nil, nil, adviseDisk(err, c.Data)
	}
	if !exists(c.Data, identityName) && exists(c.Data, keysName, nodeKeyName) {
		return nil, nil, missingIdentity(c.Data)
	}
	if c.Mount != "" && !from.hasMount() {
		if err := mountpoint.CheckFUSE(fuseDevice); err != nil {
			return nil, nil, err
		}
		if err := mountpoint.Check(c.Mount, c.Data); err != nil {
			return nil, nil, err
		}
	}
	if c.Listen != "" {
		if err := checkSecure(c); err != nil {
			return nil, nil, err
		}
		if nodes, err = from.listen(c.Listen); err != nil {
			return nil, nil, adviseListen(err, c.Listen)
		}
	}
	if c.Metrics != "" {
		if metrics, err = net.Listen("tcp", c.Metrics); err != nil {
			if nodes != nil {
				nodes.Close()
			}
			return nil, nil, adviseListen(err, c.Metrics)
		}
	}
	return nodes, metrics, nil
}

// adviseListen explains why an address cannot be listened on.
func adviseListen(err error, address string) error {
	_, port, _ := net.SplitHostPort(address)
	var dns *net.DNSError
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		err := errs.New(errs.Busy, "listen: port %s is in use on %s", port, address)
		return hint.Add(err, "see who has it: ss -ltnp 'sport = :%s'   (or choose another port)", port)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		err := errs.New(errs.Invalid, "listen: %s is not an address of this machine", address)
		return hint.Add(err, "see its addresses: ip -brief address")
	case errors.Is(err, fs.ErrPermission):
		return hint.Add(errs.Wrap(errs.AccessDenied, err, "listen on %s", address), "choose a port above 1023")
	case errors.As(err, &dns):
		return hint.Add(errs.Wrap(errs.NotFound, err, "listen on %s", address), "give the address as numbers, or check /etc/hosts")
	}
	return errs.Wrap(errs.IO, err, "listen on %s", address)
}

// checkSecure refuses to send over a network what everybody there could read and change (ND5).
func checkSecure(c Config) error {
	id, err := readIdentity(c.Data)
	if c.Insecure || id.Authority != "" || err != nil && !errors.Is(err, errs.NotFound) { // what is wrong OpenDataDir says
		return nil
	}
	addresses := []string{c.Listen}
	for _, address := range c.addresses() {
		addresses = append(addresses, address)
	}
	slices.Sort(addresses)
	for _, address := range addresses {
		if !isLoopback(address) {
			err := errs.New(errs.NotPermitted, "%s is not on this machine, and nodes without certificates would talk in the clear", address)
			return hint.Add(err, "make a cluster with certificates: dfs init --help   (or --insecure, if nobody else is on that network)")
		}
	}
	return nil
}
