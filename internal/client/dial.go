package client

import (
	"context"
	"crypto/ed25519"
	"errors"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"

	"dfs/internal/api/clientlink"
	"dfs/internal/fabric/tcp"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/clock"
	"dfs/internal/rpc"
)

const (
	connectTimeout = 2 * time.Second // for TCP and TLS
	replyTimeout   = 5 * time.Second // for a Welcome or a reply; longer than a node waits for a quorum
	minBackoff     = 20 * time.Millisecond
	maxBackoff     = time.Second
)

// A dialer opens connections to the nodes of one cluster. It is immutable.
type dialer struct {
	authority identity.Fingerprint
	key       ed25519.PrivateKey
	clock     *clock.Clock
	hello     clientlink.Hello // the fields that all connections share
	open      func(ctx context.Context, address string) (net.Conn, error)
}

func newDialer(s state, key ed25519.PrivateKey, mount string, clock *clock.Clock) dialer {
	host, _ := os.Hostname()
	name := strings.Join(strings.FieldsFunc(host+":"+mount, unicode.IsControl), "?")
	return dialer{authority: s.Authority, key: key, clock: clock, open: tcp.Dial, hello: clientlink.Hello{
		Format: clientlink.Format, Cluster: s.Cluster, Key: key.Public().(ed25519.PublicKey), Client: s.Client,
		Incarnation: s.Incarnation, Name: strings.ToValidUTF8(name[:min(len(name), clientlink.MaxName)], ""),
	}}
}

// A greeting is a connection whose handshake has succeeded.
type greeting struct {
	clientlink.Welcome
	nc      net.Conn
	address string
	skew    error // set if the clocks differ too much (CM2)
}

// A refusal is a node's answer that every other node would give too.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

// dial connects to an address and performs the handshake.
func (d *dialer) dial(ctx context.Context, address string, action clientlink.Action) (*greeting, error) {
	nc, node, err := d.connect(ctx, address)
	if err != nil {
		return nil, errs.Wrap(errs.Unavailable, err, "connect to %s", address)
	}
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	_ = nc.SetDeadline(time.Now().Add(replyTimeout))
	g, hello, sent := &greeting{nc: nc, address: address}, d.hello, time.Now()
	hello.Action = action
	switch g.Welcome, err = clientlink.Greet(nc, hello); {
	case rpc.Answered(err):
		if errs.KindOf(err) != errs.Unavailable {
			err = refusal{err}
		}
	case errors.Is(err, rpc.ErrMalformed):
		err = refusal{errs.Wrap(errs.NotSupported, err, "the node at %s uses another data format", address)}
	case err != nil:
		err = errs.Wrap(errs.Unavailable, err, "handshake with %s", address)
	case node != 0 && node != g.Node:
		err = errs.New(errs.Unavailable, "node %d presented the certificate of node %d", g.Node, node)
	default:
		_ = nc.SetDeadline(time.Time{})
		took := time.Since(sent)
		d.clock.Compare(g.Clock, g.ClockReport, g.MaxSkew+took)
		received := d.clock.Time()
		g.skew = checkSkew(&g.Welcome, received.Add(-took), received)
		return g, nil
	}
	nc.Close()
	return nil, err
}

// connect opens a connection, with TLS unless the cluster is static. node is 0 without TLS.
func (d *dialer) connect(ctx context.Context, address string) (_ net.Conn, node ids.NodeID, err error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	nc, err := d.open(ctx, address)
	if err != nil || d.authority == (identity.Fingerprint{}) {
		return nc, 0, err
	}
	secured, node, err := identity.DialClient(ctx, nc, d.authority, d.key, d.clock.Time)
	if err != nil {
		nc.Close()
	}
	return secured, node, err
}

// checkSkew fails unless the node's clock, which it read between sent and received, is close enough
// to this machine's.
func checkSkew(w *clientlink.Welcome, sent, received time.Time) error {
	theirs := w.Clock.Time()
	off, side := sent.Sub(theirs), "ahead of"
	if off < 0 {
		off, side = theirs.Sub(received), "behind"
	}
	if off <= w.MaxSkew {
		return nil
	}
	err := errs.New(errs.Invalid, "the clock of this machine is %v %s that of node %d, the limit is %v",
		off.Round(time.Millisecond), side, w.Node, w.MaxSkew)
	return hint.Add(err, "set the clocks (chronyc tracking)")
}

// dialAny tries the preferred addresses, and then the others in random order, until a node accepts
// or refuses. After each round it passes the failures to waiting. If ctx ends, it returns those of
// the last round.
//
// A client that another mount seems to use is retried for two leases, because that mount may be
// dead.
func (d *dialer) dialAny(
	ctx context.Context, preferred, others []string, action clientlink.Action, waiting func(error),
) (*greeting, error) {
	others = slices.DeleteFunc(slices.Clone(others), func(a string) bool { return slices.Contains(preferred, a) })
	rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	start := time.Now()
	var last error
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		g, err := d.dialEach(ctx, slices.Concat(preferred, others), action)
		busy := errors.Is(err, errs.Busy) && time.Since(start) < 2*clientlink.Lease
		if err == nil || errors.As(err, new(refusal)) && !busy {
			return g, err
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if waiting(last); !tasks.Sleep(ctx, backoff) {
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			return nil, last
		}
	}
}

// dialEach performs one round of dialAny.
func (d *dialer) dialEach(ctx context.Context, addresses []string, action clientlink.Action) (*greeting, error) {
	const maxShown = 3
	var failures []string
	for _, address := range addresses {
		g, err := d.dial(ctx, address, action)
		if err == nil || errors.As(err, new(refusal)) {
			return g, err
		}
		failures = append(failures, err.Error())
	}
	err := errs.New(errs.Unavailable, "no node of cluster %q is available: %s", d.hello.Cluster,
		strings.Join(failures[:min(len(failures), maxShown)], "; "))
	return nil, hint.Add(err, "check that the nodes run and are reachable; if they have moved: -o addr=HOST:PORT")
}

// withTimeout is like context.WithTimeout, but 0 means no limit.
func withTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if d == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, d)
}
