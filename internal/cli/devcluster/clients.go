package devcluster

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/client"
	"dfs/internal/client/dial"
	"dfs/internal/leaf/errs"
)

// MaxClients is the maximum number of client mounts of a development cluster.
const MaxClients = 64

// client returns client n.
func (c *Cluster) client(n int) *Node {
	m := &Node{N: n, Client: true, Dir: filepath.Join(c.Dir, "clients", strconv.Itoa(n))}
	m.Config.Data = filepath.Join(m.Dir, "data")
	m.Config.Mount = filepath.Join(c.Dir, "client"+strconv.Itoa(n))
	return m
}

// findClients sets c.Clients from the directories that exist.
func (c *Cluster) findClients() {
	for {
		next := c.client(len(c.Clients) + 1)
		if _, err := os.Stat(next.Dir); err != nil {
			return
		}
		c.Clients = append(c.Clients, next)
	}
}

// AddClients creates the directories of further clients until there are count. It does not start
// them.
func (c *Cluster) AddClients(count int) error {
	for len(c.Clients) < count {
		next := c.client(len(c.Clients) + 1)
		if err := os.MkdirAll(next.Dir, 0o700); err != nil {
			return errs.Wrap(errs.IO, err, "create the directory of %v", next)
		}
		c.Clients = append(c.Clients, next)
	}
	return nil
}

// All returns the nodes followed by the clients.
func (c *Cluster) All() []*Node { return slices.Concat(c.Nodes, c.Clients) }

func splitClients(all []*Node) (nodes, clients []*Node) {
	for _, n := range all {
		if n.Client {
			clients = append(clients, n)
		} else {
			nodes = append(nodes, n)
		}
	}
	return nodes, clients
}

// startClients is Start for clients.
func (c *Cluster) startClients(ctx context.Context, binary string, clients []*Node) (started []*Node, err error) {
	running, err := runningOf(ctx, clients)
	if err != nil {
		return nil, err
	}
	var launched []*startup
	for _, n := range clients {
		if running[n.N] {
			continue
		}
		var s *startup
		if s, err = c.launchClient(ctx, binary, n); err != nil {
			break
		}
		launched = append(launched, s)
		started = append(started, n)
	}
	if err == nil {
		err = awaitAll(ctx, launched)
	}
	if err != nil {
		abortStartups(launched)
		return nil, err
	}
	return started, nil
}

// launchClient starts a client's process. It passes the nodes' present addresses, which may have
// changed since the last mount, in an order that spreads the clients over the nodes.
func (c *Cluster) launchClient(ctx context.Context, binary string, n *Node) (*startup, error) {
	first := c.Nodes[0].Config
	options := fmt.Sprintf("timeout=0,cache=%v", time.Duration(first.Cache))
	if first.Soft > 0 {
		options += ",soft=" + time.Duration(first.Soft).String()
	}
	for i := range c.Nodes {
		node := c.Nodes[(n.N-1+i)%len(c.Nodes)].Config
		options += ",addr=" + cmp.Or(node.Advertise, node.Listen)
	}
	if !dial.IsEnrolled(n.Config.Data) {
		if err := c.enroll(ctx, n); err != nil {
			return nil, errs.Wrap(errs.KindOf(err), err, "admit %v", n)
		}
	}
	return n.launch(binary, "mount", "--foreground", "-o", options, n.Config.Data, n.Config.Mount)
}

// enroll creates a client's credentials with a token from the first node that runs.
func (c *Cluster) enroll(ctx context.Context, n *Node) (err error) {
	req := control.ClientTokenRequest{Lifetime: time.Hour}
	for _, node := range c.Nodes {
		var resp control.NewToken
		if resp, err = control.CreateClientToken.Call(ctx, node.Config.Data, req); err == nil {
			return client.Enroll(ctx, resp.Token, client.Config{Config: n.Config})
		}
	}
	return err
}
