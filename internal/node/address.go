package node

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hint"
)

const (
	maxAddress   = 255 // bytes; a token stores the length in one byte
	probeTimeout = 3 * time.Second
)

// advertised returns the address at which other nodes reach this one.
func (c Config) advertised() string { return cmp.Or(c.Advertise, c.Listen) }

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

// checkDialable fails unless address has a form that other machines can dial.
func checkDialable(address string) error {
	if len(address) > maxAddress {
		return errs.New(errs.Invalid, "the address is longer than %d bytes", maxAddress)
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

// isLoopback reports whether only this machine can dial the address.
func isLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// probeJoiner checks that address leads to the joiner that sent nonce, and not just to an open
// port. It sends the SHA-256 of the nonce and expects the nonce back.
func probeJoiner(ctx context.Context, address string, nonce []byte) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	nc, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err == nil {
		defer nc.Close()
		defer context.AfterFunc(ctx, func() { nc.Close() })()
		challenge := sha256.Sum256(nonce)
		if _, err := nc.Write(challenge[:]); err == nil && receives(nc, nonce) {
			return nil
		}
		err = errs.New(errs.Invalid, "another program answers there")
	}
	return hint.Add(errs.Wrap(errs.Invalid, err, "the new node is not reachable at %s", address),
		"correct --listen or --advertise, or open the port in the firewall; then join again with the same token")
}

// answerProbe listens until it has answered probeJoiner or the caller calls stop. It ignores other
// connections, such as those of members that still dial a node that is being replaced.
func answerProbe(listen string, nonce []byte) (stop func(), err error) {
	l, err := net.Listen("tcp", listen)
	if err != nil {
		return nil, adviseListen(err, listen)
	}
	ctx, cancel := context.WithCancel(context.Background())
	challenge := sha256.Sum256(nonce)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			wg.Go(func() {
				defer nc.Close()
				defer context.AfterFunc(ctx, func() { nc.Close() })()
				if receives(nc, challenge[:]) {
					l.Close()
					_, _ = nc.Write(nonce) // the member reports a failure
				}
			})
		}
	})
	return func() { l.Close(); cancel(); wg.Wait() }, nil
}

// receives reports whether the next bytes of r are want.
func receives(r io.Reader, want []byte) bool {
	got := make([]byte, len(want))
	_, err := io.ReadFull(r, got)
	return err == nil && bytes.Equal(got, want)
}
