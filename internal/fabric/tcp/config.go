package tcp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"time"

	"dfs/internal/fabric"
	"dfs/internal/leaf/ids"
)

// Config configures a Fabric. Self and Listener are required; all other fields are optional.
type Config struct {
	// Self is this node's ID.
	Self ids.NodeID
	// Peers maps the initial peers to their addresses; see also AddPeer and RemovePeer. Peers with
	// a lower ID dial this node, so their address may be empty.
	Peers map[ids.NodeID]string
	// Listener accepts connections from nodes with a lower ID. The Fabric closes it.
	Listener net.Listener
	// Hello returns the payload to send in the handshake, at most MaxHello bytes. Hello, Check,
	// Secure and Identify must be safe for concurrent use.
	Hello func() []byte
	// Check validates a peer's Hello payload. An error refuses the connection, and its text is sent
	// to the peer.
	Check func(peer ids.NodeID, hello []byte) error
	// Refused is called when a peer refuses this node. It is not called again until the reason
	// changes.
	Refused func(peer ids.NodeID, reason string)
	// Events are the owner's callbacks.
	Events fabric.Events
	// MessageMayBlock allows Events.Message to block. Each connection is then read by its own
	// goroutine instead of a shared poller.
	MessageMayBlock bool
	// Logger receives warnings about refused connections and unreachable peers.
	Logger *slog.Logger

	// Dial connects to an address. The default prefers the Unix socket of a node on the same
	// machine (see Listen) and otherwise uses TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Secure wraps a new connection, for example in TLS, and must finish its handshake before ctx
	// is done. On the accepting side the peer is not yet known, and is 0.
	Secure func(ctx context.Context, conn net.Conn, peer ids.NodeID) (net.Conn, error)
	// Identify returns the authenticated node ID of a secured connection. A Hello that claims a
	// different ID is refused.
	Identify func(conn net.Conn) (ids.NodeID, error)
	// Divert lets other protocols share the port. It is called for each incoming connection after
	// Secure. If it returns a function, the Fabric calls that instead of performing the handshake,
	// and then closes the connection. ctx is cancelled when the Fabric is closed.
	Divert func(conn net.Conn) (serve func(ctx context.Context))

	// HandshakeTimeout limits dialling and the handshake together. The default is 5 s.
	HandshakeTimeout time.Duration
	// RetryMin and RetryMax bound the exponential backoff between dials. The defaults are 20 ms and
	// 1 s.
	RetryMin, RetryMax time.Duration
	// Jitter returns a number in [0,1) that randomizes the backoff. It must be safe for concurrent
	// use.
	Jitter func() float64
	// DeadAfter is how long a peer's machine may be unresponsive, or accept no data, before the
	// connection is dropped. Failure detection suspects the peer sooner; this timeout only frees
	// the socket. The default is 10 s.
	DeadAfter time.Duration
	// MaxQueued limits the bytes of small writes, words and messages queued for one peer. Exceeding
	// it drops the connection. The minimum is fabric.MaxMessage and the default 256 MiB.
	MaxQueued int
}

// MaxHello is the maximum size of a Hello payload in bytes.
const MaxHello = 1<<16 - 1

// withDefaults returns the configuration with the zero fields filled in.
func (c Config) withDefaults() Config {
	peers := make(map[ids.NodeID]string, len(c.Peers)) // copied because AddPeer modifies it before Start
	maps.Copy(peers, c.Peers)
	c.Peers = peers
	if c.Hello == nil {
		c.Hello = func() []byte { return nil }
	}
	if c.Check == nil {
		c.Check = func(ids.NodeID, []byte) error { return nil }
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Dial == nil {
		c.Dial = Dial
	}
	if c.Jitter == nil {
		c.Jitter = rand.Float64
	}
	setDefault(&c.HandshakeTimeout, 5*time.Second)
	setDefault(&c.RetryMin, 20*time.Millisecond)
	setDefault(&c.RetryMax, time.Second)
	setDefault(&c.DeadAfter, 10*time.Second)
	setDefault(&c.MaxQueued, 256<<20)
	c.Events = c.Events.WithDefaults()
	return c
}

func setDefault[T time.Duration | int](field *T, value T) {
	if *field == 0 {
		*field = value
	}
}

// validate returns all errors in c, which must have its defaults filled in.
func (c Config) validate() error {
	var all []error
	invalid := func(format string, args ...any) { all = append(all, fmt.Errorf("fabric/tcp: "+format, args...)) }
	if c.Self == 0 {
		invalid("Self must not be 0")
	}
	if c.Listener == nil {
		invalid("Listener must be set")
	}
	for id, addr := range c.Peers {
		if err := c.validPeer(id, addr); err != nil {
			all = append(all, err)
		}
	}
	if c.HandshakeTimeout < 0 || c.DeadAfter < time.Millisecond {
		invalid("HandshakeTimeout %v and DeadAfter %v must be positive", c.HandshakeTimeout, c.DeadAfter)
	}
	if c.RetryMin < 0 || c.RetryMax < c.RetryMin {
		invalid("RetryMin %v must be between 0 and RetryMax %v", c.RetryMin, c.RetryMax)
	}
	if c.MaxQueued < fabric.MaxMessage {
		invalid("MaxQueued %d must be at least %d", c.MaxQueued, fabric.MaxMessage)
	}
	return errors.Join(all...)
}

func (c Config) validPeer(id ids.NodeID, addr string) error {
	switch {
	case id == 0:
		return errors.New("fabric/tcp: peer ID must not be 0")
	case id == c.Self:
		return fmt.Errorf("fabric/tcp: peer %d is this node itself", id)
	case id > c.Self && addr == "":
		return fmt.Errorf("fabric/tcp: peer %d has no address, but this node (%d) must dial it", id, c.Self)
	}
	return nil
}
