package replicatedtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/replicated"
)

// A Cluster is a set of nodes with indexes from 0. The node with index i has the ID i+1. Calls that
// concern different nodes may be concurrent; Settle, Replace and Dial concern all.
type Cluster struct {
	dir     string
	members []*member

	mu      sync.Mutex
	clients []*replicated.Node
}

type member struct {
	config replicated.Config
	port   net.PacketConn // see reservePort
	node   *replicated.Node
}

// TB is the part of testing.TB that Start uses.
type TB interface {
	Helper()
	Context() context.Context
	TempDir() string
	Cleanup(func())
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// Start is New for a test, at whose end the cluster is closed and its data is removed.
func Start(t TB, n int) *Cluster {
	t.Helper()
	c, err := New(t.Context(), t.TempDir(), n)
	if err != nil {
		t.Fatalf("start a cluster: %v", err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Errorf("close the cluster: %v", err)
		}
	})
	return c
}

// New creates a cluster of n nodes with their data below dir, which must not have one yet. The
// caller must close it.
func New(ctx context.Context, dir string, n int) (*Cluster, error) {
	if n < 1 {
		return nil, fmt.Errorf("a cluster needs at least one node, not %d", n)
	}
	c := &Cluster{dir: dir}
	for i := range n {
		if err := c.add(ctx, filepath.Join(dir, fmt.Sprint("node", i+1))); err != nil {
			return nil, errors.Join(fmt.Errorf("node %d: %w", i+1, err), c.Close())
		}
	}
	if err := c.Settle(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// add starts another node.
func (c *Cluster) add(ctx context.Context, dir string) (err error) {
	m := &member{config: replicated.Config{Dir: dir}}
	if m.port, err = reservePort(); err != nil {
		return err
	}
	m.config.Listen = m.port.LocalAddr().String()
	c.members = append(c.members, m)
	if len(c.members) > 1 {
		if m.config.Token, err = c.Node(0).Token(ctx); err != nil {
			return err
		}
	}
	m.config.Create = len(c.members) == 1
	defer func() { m.config.Create = false }()
	return c.Restart(ctx, len(c.members)-1)
}

// reservePort finds a free TCP port below Linux's ephemeral range, so that no outgoing connection
// takes it while its node is stopped. The UDP port of the same number keeps other clusters away.
func reservePort() (lock net.PacketConn, err error) {
	for range 1000 {
		address := fmt.Sprint("127.0.0.1:", 20000+rand.IntN(12000))
		if lock, err = net.ListenPacket("udp", address); err != nil {
			continue
		}
		var probe net.Listener
		if probe, err = net.Listen("tcp", address); err == nil {
			return lock, probe.Close()
		}
		lock.Close()
	}
	return nil, fmt.Errorf("find a free port: %w", err)
}

// Node returns a node, or nil while it is stopped.
func (c *Cluster) Node(i int) *replicated.Node { return c.members[i].node }

// Dir returns the data directory of a node, for replicated.Connect and the dfs command.
func (c *Cluster) Dir(i int) string { return c.members[i].config.Dir }

// Stop closes a node, with its objects, unless it is stopped.
func (c *Cluster) Stop(i int) error {
	m := c.members[i]
	if m.node == nil {
		return nil
	}
	defer func() { m.node = nil }()
	return m.node.Close()
}

// Restart starts a node again, after stopping it if it runs. The caller must open its objects
// again, on the new Node. Like replicated.Start, Restart does not wait for a quorum.
func (c *Cluster) Restart(ctx context.Context, i int) (err error) {
	if err = c.Stop(i); err == nil {
		c.members[i].node, err = replicated.Start(ctx, c.members[i].config)
	}
	return err
}

// Replace stops a node, deletes its directory, and starts an empty node in its place, as after the loss
// of a disk. The other nodes must have a quorum, and a replica of all its data.
func (c *Cluster) Replace(ctx context.Context, i int) error {
	m := c.members[i]
	if err := errors.Join(c.Stop(i), c.Settle(ctx)); err != nil {
		return err
	}
	peer, err := c.running()
	if err != nil {
		return err
	}
	token, err := peer.Replace(ctx, i+1, replicated.RemoveOptions{})
	if err != nil {
		return err
	}
	m.config.Token = token
	if err := os.RemoveAll(m.config.Dir); err != nil {
		return err
	}
	return c.Restart(ctx, i)
}

// Dial admits a new client with a grant, and returns its access to the cluster, which goes over TLS as
// from a machine without a node. Close closes it.
func (c *Cluster) Dial(ctx context.Context, grant replicated.Grant) (*replicated.Node, error) {
	peer, err := c.running()
	if err != nil {
		return nil, err
	}
	var config replicated.ClientConfig
	if config.Token, err = peer.ClientToken(ctx, grant); err != nil {
		return nil, err
	}
	if config.Dir, err = os.MkdirTemp(c.dir, "client"); err != nil {
		return nil, err
	}
	client, err := replicated.Dial(ctx, config)
	if err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.clients = append(c.clients, client)
	}
	return client, err
}

// running returns any node that runs.
func (c *Cluster) running() (*replicated.Node, error) {
	for _, m := range c.members {
		if m.node != nil && m.node.Err() == nil {
			return m.node, nil
		}
	}
	return nil, errors.New("no node is running")
}

// Settle waits until every running node is up to date, and has exactly the running nodes in its view.
// These must be a majority.
func (c *Cluster) Settle(ctx context.Context) error {
	for ctx.Err() == nil {
		if c.settled(ctx) {
			return nil
		}
		time.Sleep(10 * time.Millisecond)
	}
	return fmt.Errorf("wait for the cluster to settle: %w", ctx.Err())
}

func (c *Cluster) settled(ctx context.Context) bool {
	for _, m := range c.members {
		if m.node == nil {
			continue
		}
		status, err := control.GetStatus(ctx, m.config.Dir)
		if err != nil || status.Phase != control.Serving {
			return false
		}
		for _, n := range status.Nodes {
			if i := int(n.Node) - 1; i < len(c.members) && n.InView != (c.members[i].node != nil) {
				return false
			}
		}
	}
	return true
}

// Close stops all clients and nodes, and leaves their data in place.
func (c *Cluster) Close() error {
	failures := make([]error, len(c.members))
	for _, client := range c.clients {
		failures = append(failures, client.Close())
	}
	var stopping sync.WaitGroup
	for i, m := range c.members {
		stopping.Go(func() {
			failures[i] = c.Stop(i)
			m.port.Close()
		})
	}
	stopping.Wait()
	return errors.Join(failures...)
}
