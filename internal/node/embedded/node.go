package embedded

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node"
	"dfs/internal/node/membership"
	"dfs/internal/streams/session"
)

// formedPeriod is how often Start checks whether the programs on a list have joined.
const formedPeriod = 50 * time.Millisecond

// ErrStopped is the error of a node that was stopped, or has left its cluster.
var ErrStopped = errors.New("the node has stopped")

// A Node is a running node. Its methods are safe for concurrent use.
type Node struct {
	ID  ids.NodeID
	Dir string // absolute

	dial atomic.Pointer[session.Dialer] // of the latest incarnation
	stop context.CancelFunc
	done chan struct{}
	err  error // of node.Run; set before done is closed
}

// Start starts a node, which runs until Stop, whatever becomes of ctx. It waits until a new or
// standalone node serves, but only until another has recovered its storage. With Config.Peers,
// it also waits until the cluster has formed.
func Start(ctx context.Context, c Config) (*Node, error) {
	if ctx.Err() != nil {
		return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "start a node")
	}
	list, err := c.list()
	if err != nil {
		return nil, err
	}
	cfg, restart, err := c.prepare(ctx, list)
	if err != nil {
		return nil, err
	}
	cfg = cfg.WithDefaults()
	running, stop := context.WithCancel(context.Background())
	n := &Node{ID: cfg.ID, Dir: cfg.Data, stop: stop, done: make(chan struct{})}
	started := make(chan struct{})
	announce := sync.OnceFunc(func() { close(started) })
	options := node.Options{
		Program: "embedded in " + filepath.Base(os.Args[0]), Embedded: true, List: list,
		Ready:   func(node.Config) { announce() },
		Streams: func(dial session.Dialer) { n.dial.Store(&dial) },
	}
	if restart {
		options.Opened = announce
	}
	if c.Logger != nil {
		options.Logger = func(slog.Level) *slog.Logger { return c.Logger }
	}
	go func() {
		defer close(n.done)
		n.err = node.Run(running, cfg, options)
	}()
	select {
	case <-started:
		err = n.awaitPeers(ctx, list, restart)
	case <-n.done:
		err = n.Err()
	case <-ctx.Done():
		err = errs.Wrap(errs.Interrupted, ctx.Err(), "start the node in %s", n.Dir)
	}
	if err != nil {
		if failure := n.Stop(); failure != err {
			err = errors.Join(err, failure)
		}
		return nil, err
	}
	return n, nil
}

// awaitPeers waits until the cluster of a list has formed. list may be nil.
func (n *Node) awaitPeers(ctx context.Context, list *membership.List, restart bool) error {
	for list != nil && n.Err() == nil {
		if status, err := control.GetStatus(ctx, n.Dir); err == nil {
			if err := list.CheckNodes(status); err != nil || list.Formed(status, restart) {
				return err
			}
		}
		if !tasks.Sleep(ctx, formedPeriod) {
			return errs.Wrap(errs.Unavailable, ctx.Err(), "node %d waits for more programs on the list to join", n.ID)
		}
	}
	return n.Err()
}

// Dial is a session.Dialer. Once the node has stopped, it fails with the text of Err, and with
// another kind than errs.Unavailable, so that the callers give up.
func (n *Node) Dial(ctx context.Context, handler session.Handler) (session.Session, error) {
	if err := n.Err(); err != nil {
		return nil, errs.Wrap(errs.IO, err, "node %d", n.ID)
	}
	if dial := n.dial.Load(); dial != nil {
		return (*dial)(ctx, handler)
	}
	return nil, errs.New(errs.Unavailable, "node %d is waiting for a quorum", n.ID)
}

// Stop shuts the node down, and returns the error with which it has failed, if any.
func (n *Node) Stop() error {
	n.stop()
	<-n.done
	return n.err
}

// Done returns a channel that is closed when the node has stopped.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err returns nil while the node runs, and afterwards ErrStopped or the error with which it failed.
func (n *Node) Err() error {
	select {
	case <-n.done:
		if n.err != nil {
			return n.err
		}
		return ErrStopped
	default:
		return nil
	}
}
