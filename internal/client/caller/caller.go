package caller

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/client/dial"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/clock"
	"dfs/internal/rpc"
	"dfs/internal/streams/session"
	"dfs/internal/streams/socket"
)

// Config has the fields of replicated.ClientConfig, which documents them.
type Config struct {
	Dir       string
	Token     string
	Addresses []string
	Logger    *slog.Logger // required
}

// A Caller opens the sessions of one client. It is safe for concurrent use.
type Caller struct {
	cfg    Config
	dialer dial.Dialer
	causes causes

	access context.Context // ends with the reason when the client is revoked
	revoke context.CancelCauseFunc

	mu   sync.Mutex
	data *dial.Dir // nil after Close
	last string    // the address of the last session
}

// Open enrols the client if necessary, and waits until a node accepts it. It fails like dial.Enroll, and
// with errs.Unavailable if ctx ends first.
func Open(ctx context.Context, cfg Config) (*Caller, error) {
	if cfg.Token == "" && !dial.IsEnrolled(cfg.Dir) {
		return nil, errs.New(errs.Invalid, "there are no client credentials in %s, and no token is given", cfg.Dir)
	}
	program := filepath.Base(os.Args[0])
	data, err := dial.Enroll(ctx, dial.Enrolment{
		Token: cfg.Token, Data: cfg.Dir, Place: program, Program: true, Addresses: cfg.Addresses,
	})
	if err != nil {
		return nil, explain(ctx, err)
	}
	if err := data.AcceptRollback(); err != nil {
		return nil, errors.Join(err, data.Close())
	}
	wall := clock.New(clock.Machine(time.Now), clock.State{})
	dialer, err := data.Dialer(program, wall)
	if err != nil {
		return nil, errors.Join(err, data.Close())
	}
	dialer.Survey(ctx, slices.Concat(cfg.Addresses, data.State.Addresses))
	c := &Caller{cfg: cfg, data: data, dialer: dialer}
	c.access, c.revoke = context.WithCancelCause(context.Background())
	g, err := c.greet(ctx)
	if err != nil {
		c.Close()
		return nil, explain(ctx, err)
	}
	g.Conn.Close()
	return c, nil
}

// explain adds the error of ctx to the reasons why no node was available, and replaces the advice for mounts.
func explain(ctx context.Context, err error) error {
	switch {
	case errs.KindOf(err) == errs.Unavailable && ctx.Err() != nil:
		return hint.Add(errs.Wrap(errs.Unavailable, ctx.Err(), "%v", err),
			"check that the nodes run and are reachable; if they have moved, set ClientConfig.Addresses")
	case errs.KindOf(err) == errs.AccessDenied:
		return hint.Add(err, "create a new token with Node.ClientToken, or: dfs token create --client --objects NAMES")
	}
	return err
}

// Close releases the data directory. The caller must have closed its sessions.
func (c *Caller) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	data := c.data
	c.data = nil
	return data.Close()
}

// Revoked returns a channel that is closed when a node has refused the client for good.
func (c *Caller) Revoked() <-chan struct{} { return c.access.Done() }

// Err returns nil until Revoked is closed, and then the refusal.
func (c *Caller) Err() error { return context.Cause(c.access) }

// greet connects to any node. It tries that of the last session last, because it may hang.
func (c *Caller) greet(ctx context.Context) (*dial.Greeting, error) {
	c.mu.Lock()
	known := slices.Clone(c.data.State.Addresses)
	last := c.last
	c.mu.Unlock()
	rand.Shuffle(len(known), func(i, j int) {
		known[i], known[j] = known[j], known[i]
	})
	all := slices.Concat(c.cfg.Addresses, known)
	preferred := slices.DeleteFunc(slices.Clone(all), func(address string) bool { return address == last })
	g, err := c.dialer.DialAny(ctx, preferred, all, clientlink.Call, func(why error) {
		c.cfg.Logger.Warn("waiting for a node", "reason", why)
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	if errors.Is(err, errs.RolledBack) && c.data != nil {
		err = c.data.Halt(err, "Replies that the program has received may no longer hold. To accept the older state, "+
			"call Dial again")
	}
	return g, err
}

// Dial is a session.Dialer, whose sessions serve no calls. It waits for a node with a quorum, and fails
// with errs.AccessDenied once the client is revoked, or errs.RolledBack once it has found its cluster rolled
// back. The clock of this machine may be wrong, because the nodes stamp the operations.
func (c *Caller) Dial(ctx context.Context, _ session.Handler) (session.Session, error) {
	if err := c.Err(); err != nil {
		return nil, err
	}
	g, err := c.greet(ctx)
	switch {
	case err == nil:
	case errs.KindOf(err) == errs.AccessDenied, errors.Is(err, errs.RolledBack):
		c.revoke(explain(ctx, err))
		return nil, c.Err()
	case ctx.Err() != nil:
		return nil, errs.Wrap(errs.Interrupted, err, "connect")
	default:
		return nil, err
	}
	c.mu.Lock()
	c.last = g.Address
	c.mu.Unlock()
	conn := clientlink.NewConn(g.Conn)
	go conn.Monitor(dial.MaxSilence)
	s, err := socket.Open(ctx, conn.Stream(func(kind clientlink.Kind, body []byte) error {
		if kind == clientlink.KindLandmark {
			return c.dialer.NoteLandmark(body)
		}
		cluster, err := rpc.Unmarshal[clientlink.Cluster](body)
		if err != nil || kind != clientlink.KindCluster {
			return errors.Join(errs.New(errs.Invalid, "unexpected frame of kind %q", kind), err)
		}
		c.learn(&cluster, g.Address)
		return nil
	}), nil)
	if err != nil {
		return nil, err
	}
	c.cfg.Logger.Info("connected to a node", "node", g.Node, "address", g.Address)
	return c.causes.follow(s), nil
}

// learn saves the keys and the addresses of the nodes, and one that works from this machine.
func (c *Caller) learn(cluster *clientlink.Cluster, working string) {
	addresses := []string{working}
	for _, n := range cluster.Nodes {
		addresses = append(addresses, n.Addr)
	}
	slices.Sort(addresses)
	addresses = slices.Compact(addresses)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.data == nil {
		return
	}
	if err := c.dialer.Learn(cluster.Trust); err != nil {
		c.cfg.Logger.Warn("failed to save the keys of the nodes", "err", err)
	}
	if slices.Equal(addresses, c.data.State.Addresses) {
		return
	}
	c.data.State.Addresses = addresses
	if err := c.data.Save(); err != nil {
		c.cfg.Logger.Warn("failed to save the addresses of the nodes", "err", err)
	}
}
