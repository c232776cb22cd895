package membership

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"net"
	"sync"
	"time"

	"dfs/internal/host/config"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// probeTimeout limits one check that a node is reachable at an address.
const probeTimeout = 3 * time.Second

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
		return nil, config.WithListenHint(err, listen)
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
	return func() {
		l.Close()
		cancel()
		wg.Wait()
	}, nil
}

// receives reports whether the next bytes of r are want.
func receives(r io.Reader, want []byte) bool {
	got := make([]byte, len(want))
	_, err := io.ReadFull(r, got)
	return err == nil && bytes.Equal(got, want)
}
