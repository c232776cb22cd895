package devcluster

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/node/membership"

	"golang.org/x/sys/unix"
)

// Deploy creates and starts a cluster in the existing, empty directory dir in the way that users do:
// with dfs init, and dfs join for each further node. Its links are TCP with TLS. Open does not find
// such a cluster, and Start can start only its clients. On failure Deploy stops what it has started.
func Deploy(ctx context.Context, binary, dir string, o Options) (*Cluster, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "%s", dir)
	}
	c := &Cluster{Dir: dir}
	if err := c.plan(o); err != nil {
		return nil, err
	}
	ports, err := freePorts(net.IPv4(127, 0, 0, 1), o.Nodes)
	if err == nil {
		err = c.takeLock()
	}
	if err != nil {
		return nil, err
	}
	for i, n := range c.Nodes {
		// Nodes reach a loopback address through a Unix socket, but a host name through TCP.
		port := strconv.Itoa(ports[i])
		n.Config.Listen, n.Config.Advertise = "127.0.0.1:"+port, "localhost:"+port
		if err := c.deploy(ctx, binary, n); err != nil {
			_, stopErr := stopAll(c.Nodes[:i])
			return nil, errors.Join(errs.Wrap(errs.KindOf(err), err, "deploy %v", n), stopErr, c.Close())
		}
	}
	return c, nil
}

// deploy creates the data directory of a node, starts the node and waits until it serves.
func (c *Cluster) deploy(ctx context.Context, binary string, n *Node) error {
	err := errors.Join(os.MkdirAll(n.Dir, 0o700), os.MkdirAll(n.Config.Mount, 0o755))
	if err == nil && n.N == 1 {
		_, err = membership.Init(n.Config)
	} else if err == nil {
		err = c.join(ctx, n)
	}
	if err != nil {
		return err
	}
	s, err := n.launch(binary, "node", "--data", n.Config.Data)
	if err != nil {
		return err
	}
	if err = s.await(ctx); err != nil {
		abortStartups([]*startup{s})
	}
	return err
}

func (c *Cluster) join(ctx context.Context, n *Node) error {
	req := control.Request{Command: control.CommandToken, Lifetime: int64(time.Hour / time.Second)}
	resp, err := control.Call(ctx, c.Nodes[0].Config.Data, req)
	if err != nil {
		return err
	}
	cfg := n.Config
	cfg.ID, cfg.Cluster, cfg.Shards, cfg.Replicas = 0, "", 0, 0 // the cluster assigns these
	_, err = membership.Join(ctx, resp.Token, cfg)
	return err
}

// Pause stops the node's process for d, or until ctx ends. It fails with errs.Unavailable if the
// node is not running.
func (n *Node) Pause(ctx context.Context, d time.Duration) error {
	p, err := n.findProcess()
	if err != nil {
		return err
	}
	if p == nil {
		return errs.New(errs.Unavailable, "%v is not running", n)
	}
	defer p.close()
	if err := p.signal(unix.SIGSTOP); err != nil {
		return err
	}
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return p.signal(unix.SIGCONT)
}
