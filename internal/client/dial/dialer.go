package dial

import (
	"context"
	"crypto/ed25519"
	"errors"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"

	"dfs/internal/api/clientlink"
	"dfs/internal/fabric/tcp"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/clock"
	"dfs/internal/rpc"
)

// The limits of a client's attempts.
const (
	connectTimeout = 2 * time.Second // for TCP and TLS
	surveyTimeout  = time.Second     // see Dialer.Survey
	ReplyTimeout   = 5 * time.Second // for a Welcome or a reply; longer than a node waits for a quorum
	MaxSilence     = 2 * time.Second // of a node, before the client uses another
	MinBackoff     = 20 * time.Millisecond
	MaxBackoff     = time.Second
)

// A Dialer opens connections to the nodes of one cluster. It must not change while in use.
type Dialer struct {
	trust *trustStore // shared by the copies of a Dialer
	Key   ed25519.PrivateKey
	Clock *clock.Clock
	Seen  *landmark.Set    // nil unless the client has a data directory
	Hello clientlink.Hello // the fields that all connections share
	Open  func(ctx context.Context, address string) (net.Conn, error)
}

// Dialer is NewDialer for the client in d. It keeps what it learns about the cluster's keys in d.
func (d *Dir) Dialer(place string, clock *clock.Clock) (Dialer, error) {
	dialer := NewDialer(d.State, d.Key, place, clock)
	dialer.Seen = d.Seen.Set
	return dialer, dialer.trust.open(filepath.Join(d.path, trustName))
}

// NewDialer returns the dialer of a client. place is its mount point or its program, for display.
func NewDialer(s State, key ed25519.PrivateKey, place string, clock *clock.Clock) Dialer {
	host, _ := os.Hostname()
	name := strings.Join(strings.FieldsFunc(host+":"+place, unicode.IsControl), "?")
	trust := &trustStore{trustFile: trustFile{Token: s.Token, Trust: identity.Trust{Authority: s.Authority}}}
	return Dialer{trust: trust, Key: key, Clock: clock, Open: tcp.Dial, Hello: clientlink.Hello{
		Build: dataformat.Self(), Cluster: s.Cluster, Client: s.Client,
		Incarnation: s.Incarnation, Name: strings.ToValidUTF8(name[:min(len(name), clientlink.MaxName)], ""),
	}}
}

// A Greeting is a connection whose handshake has succeeded.
type Greeting struct {
	clientlink.Welcome
	Conn      net.Conn
	Address   string
	Authority identity.Fingerprint // by which the client has verified the node
	Skew      error                // set if the clocks differ too much (CM2)
}

// A Refusal is a node's answer that every other node would give too.
type Refusal struct{ Err error }

func (r Refusal) Error() string { return r.Err.Error() }
func (r Refusal) Unwrap() error { return r.Err }

// Dial connects to an address and performs the handshake.
func (d *Dialer) Dial(ctx context.Context, address string, action clientlink.Action) (*Greeting, error) {
	authority := d.Authority()
	nc, node, err := d.connect(ctx, address, authority)
	if errors.Is(err, identity.ErrOtherAuthority) {
		if err = d.follow(ctx, address, authority, action, err); err == nil {
			authority = d.Authority()
			nc, node, err = d.connect(ctx, address, authority)
		}
	}
	if errors.As(err, new(Refusal)) {
		return nil, err
	} else if err != nil {
		return nil, errs.Wrap(errs.Unavailable, err, "connect to %s", address)
	}
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	_ = nc.SetDeadline(time.Now().Add(ReplyTimeout))
	g := &Greeting{Conn: nc, Address: address, Authority: authority}
	hello := d.Hello
	sent := time.Now()
	hello.Action = action
	hello.Authority = authority
	hello.Landmark = d.Seen.Get(rootGroup)
	g.Welcome, err = clientlink.Greet(nc, hello)
	switch {
	case rpc.Answered(err):
		if errs.KindOf(err) != errs.Unavailable {
			err = Refusal{err}
		}
	case errors.Is(err, rpc.ErrMalformed):
		err = Refusal{errs.Wrap(errs.NotSupported, err, "the node at %s uses another data format", address)}
	case err != nil:
		err = errs.Wrap(errs.Unavailable, err, "handshake with %s", address)
	case node != g.Node:
		err = errs.New(errs.Unavailable, "node %d presented the certificate of node %d", g.Node, node)
	default:
		_ = nc.SetDeadline(time.Time{})
		took := time.Since(sent)
		d.Clock.Compare(g.Clock, g.ClockReport, g.MaxSkew+took)
		received := d.Clock.Time()
		g.Skew = checkSkew(&g.Welcome, received.Add(-took), received)
		d.Seen.Note(rootGroup, g.Landmark)
		_ = d.Learn(g.Trust) // the next greeting or update tries again
		return g, nil
	}
	nc.Close()
	return nil, err
}

// rootGroup is the group of the landmarks in a handshake and in a frame of clientlink.KindLandmark.
const rootGroup ids.Group = 0

// NoteLandmark handles the body of a frame of clientlink.KindLandmark.
func (d *Dialer) NoteLandmark(body []byte) error {
	l, err := rpc.Unmarshal[landmark.Landmark](body)
	if err == nil {
		d.Seen.Note(rootGroup, l)
	}
	return err
}

// connect opens a TLS connection, and returns the node that its certificate names.
func (d *Dialer) connect(
	ctx context.Context, address string, authority identity.Fingerprint,
) (_ net.Conn, node ids.NodeID, err error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	nc, err := d.Open(ctx, address)
	if err != nil {
		return nil, 0, err
	}
	secured, node, err := identity.DialClient(ctx, nc, authority, d.Key, d.Clock.Time)
	if err != nil {
		nc.Close()
	}
	return secured, node, err
}

// checkSkew fails unless the node's clock, which it read between sent and received, is close enough
// to this machine's.
func checkSkew(w *clientlink.Welcome, sent, received time.Time) error {
	theirs := w.Clock.Time()
	off := sent.Sub(theirs)
	side := "ahead of"
	if off < 0 {
		off = theirs.Sub(received)
		side = "behind"
	}
	if off <= w.MaxSkew {
		return nil
	}
	err := errs.New(errs.Invalid, "the clock of this machine is %v %s that of node %d, the limit is %v",
		off.Round(time.Millisecond), side, w.Node, w.MaxSkew)
	return hint.Add(err, "set the clocks (chronyc tracking)")
}

// DialAny tries the preferred addresses, and then the others in random order, until a node accepts
// or refuses. After each round it passes the failures to waiting. If ctx ends, it returns those of
// the last round.
//
// A client that another mount seems to use is retried for two leases, because that mount may be
// dead.
func (d *Dialer) DialAny(
	ctx context.Context, preferred, others []string, action clientlink.Action, waiting func(error),
) (*Greeting, error) {
	others = slices.DeleteFunc(slices.Clone(others), func(a string) bool { return slices.Contains(preferred, a) })
	rand.Shuffle(len(others), func(i, j int) {
		others[i], others[j] = others[j], others[i]
	})
	start := time.Now()
	var last error
	for backoff := MinBackoff; ; backoff = min(2*backoff, MaxBackoff) {
		g, err := d.dialEach(ctx, slices.Concat(preferred, others), action)
		busy := errors.Is(err, errs.Busy) && time.Since(start) < 2*clientlink.Lease
		if err == nil || errors.As(err, new(Refusal)) && !busy {
			return g, err
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		waiting(last)
		if !tasks.Sleep(ctx, backoff) {
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			return nil, last
		}
	}
}

// dialEach performs one round of DialAny.
func (d *Dialer) dialEach(ctx context.Context, addresses []string, action clientlink.Action) (*Greeting, error) {
	const maxShown = 3
	var failures []string
	for _, address := range addresses {
		g, err := d.Dial(ctx, address, action)
		if err == nil || errors.As(err, new(Refusal)) {
			return g, err
		}
		failures = append(failures, err.Error())
	}
	err := errs.New(errs.Unavailable, "no node of cluster %q is available: %s", d.Hello.Cluster,
		strings.Join(failures[:min(len(failures), maxShown)], "; "))
	return nil, hint.Add(err, "check that the nodes run and are reachable; if they have moved: -o addr=HOST:PORT")
}
