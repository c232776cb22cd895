package devcluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// Deploy creates and starts a cluster whose links use TCP, as between machines, and returns when the
// groups have formed. The cluster is only ever accessed through binary, which may therefore be another
// version of dfs. On failure Deploy stops what it has started.
func Deploy(ctx context.Context, binary, dir string, o Options) (*Cluster, error) {
	o.host = "localhost" // nodes reach a loopback address through a Unix socket, but a host name through TCP
	c, err := Create(dir, o)
	if err != nil {
		return nil, err
	}
	for _, n := range c.Nodes {
		n.deployed = binary
	}
	_, err = c.Start(ctx, binary, c.Nodes)
	if err == nil {
		err = c.AwaitSettled(ctx)
	}
	if err != nil {
		_, stopErr := stopAll(c.Nodes)
		return nil, errors.Join(err, stopErr, c.Close())
	}
	return c, nil
}

// DeployClient mounts one more client of a cluster from Deploy, with the same binary. options are
// further mount options.
func (c *Cluster) DeployClient(ctx context.Context, options ...string) error {
	if err := c.AddClients(len(c.Clients) + 1); err != nil {
		return err
	}
	first := c.Nodes[0]
	client := c.Clients[len(c.Clients)-1]
	client.deployed = first.deployed
	cfg := client.Config
	token, err := first.output(ctx, first.deployed, "token", "create", "--client", "--data", first.Config.Data)
	if err = errors.Join(err, os.MkdirAll(cfg.Mount, 0o755)); err != nil {
		return err
	}
	args := []string{"mount", "--data", cfg.Data, string(bytes.TrimSpace(token)), cfg.Mount}
	if first.Config.Leases != "" {
		options = append(options, "leases="+first.Config.Leases)
	}
	if list := strings.Trim(strings.Join(options, ","), ","); list != "" {
		args = append(args, "-o", list)
	}
	_, err = first.output(ctx, first.deployed, args...)
	return err
}

// output runs a dfs command in the node's directory and returns what it prints.
func (n *Node) output(ctx context.Context, binary string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Dir = n.Dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return out, errs.Wrap(errs.Unavailable, err, "%s %s: %s", binary, args[0], bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}

// Status returns the status of a running node. A node that Deploy started is asked through its own
// binary, so that benchmarks can compare two versions.
func (n *Node) Status(ctx context.Context) (*control.Status, error) {
	if n.deployed == "" {
		return control.GetStatus(ctx, n.Config.Data)
	}
	out, err := n.output(ctx, n.deployed, "status", "--json", "--data", n.Config.Data)
	st := new(control.Status)
	if invalid := json.Unmarshal(out, st); invalid != nil || st.PID == 0 { // the exit code is also the verdict
		return nil, cmp.Or(err, errs.Wrap(errs.Invalid, invalid, "decode the status of %v", n))
	}
	return st, nil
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
	tasks.Sleep(ctx, d)
	return p.signal(unix.SIGCONT)
}
