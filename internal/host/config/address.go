package config

import (
	"cmp"
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// MaxAddressLen is the longest address, in bytes. A token stores the length in one byte.
const MaxAddressLen = 255

// Advertised returns the address at which other nodes reach this one.
func (c Config) Advertised() string { return cmp.Or(c.Advertise, c.Listen) }

// withPortOf completes an address that is only a host with the port of another address.
func withPortOf(address, other string) string {
	host := strings.Trim(address, "[]")
	if _, err := netip.ParseAddr(host); host == "" || err != nil && strings.Contains(host, ":") {
		return address
	}
	if _, port, err := net.SplitHostPort(other); err == nil {
		return net.JoinHostPort(host, port)
	}
	return address
}

// checkAddress fails unless address is HOST:PORT. HOST may be empty in a listen address.
func checkAddress(address string, listen bool) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil || (host == "" && !listen) {
		return errs.New(errs.Invalid, "%q is not HOST:PORT, for example 10.0.0.1:7940", address)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return errs.New(errs.Invalid, "%q in %q is not a port between 1 and 65535", port, address)
	}
	return nil
}

// CheckDialable fails with errs.Invalid unless address has a form that other machines can dial.
func CheckDialable(address string) error {
	if len(address) > MaxAddressLen {
		return errs.New(errs.Invalid, "the address is longer than %d bytes", MaxAddressLen)
	}
	if err := checkAddress(address, false); err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(address)
	if ip := net.ParseIP(host); ip.IsUnspecified() || ip.IsMulticast() || ip.Equal(net.IPv4bcast) {
		return errs.New(errs.Invalid, "%s is not an address that other nodes can dial", address)
	}
	return nil
}

// IsLoopback reports whether only this machine can dial the address.
func IsLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// WithListenHint explains a failure to listen on address.
func WithListenHint(err error, address string) error {
	_, port, _ := net.SplitHostPort(address)
	var dns *net.DNSError
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		err := errs.New(errs.Busy, "listen: port %s is in use on %s", port, address)
		return hint.Add(err, "find the process: ss -ltnp 'sport = :%s'   (or choose another port)", port)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		err := errs.New(errs.Invalid, "listen: %s is not an address of this machine", address)
		return hint.Add(err, "see its addresses: ip -brief address")
	case errors.Is(err, fs.ErrPermission):
		return hint.Add(errs.Wrap(errs.AccessDenied, err, "listen on %s", address), "choose a port above 1023")
	case errors.As(err, &dns):
		return hint.Add(errs.Wrap(errs.NotFound, err, "listen on %s", address),
			"use an IP address, or check /etc/hosts")
	}
	return errs.Wrap(errs.IO, err, "listen on %s", address)
}
