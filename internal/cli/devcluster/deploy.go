package devcluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/config"
	"dfs/internal/node/datadir"
)

// Deploy creates and starts a cluster in the existing, empty directory dir in the way that users do:
// with dfs init, and dfs join for each further node. Its links are TCP with TLS. Open does not find
// such a cluster. It ignores o.Cache. Deploy returns when the
// groups have formed. On failure it stops what it has started.
func Deploy(ctx context.Context, binary, dir string, o Options) (*Cluster, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "%s", dir)
	}
	c := &Cluster{Dir: dir, leases: o.Leases}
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
		n.deployed = binary
		// Nodes reach a loopback address through a Unix socket, but a host name through TCP.
		n.Config.Listen = net.JoinHostPort("localhost", strconv.Itoa(ports[i]))
		if err := c.deploy(ctx, binary, n); err != nil {
			_, stopErr := stopAll(c.Nodes[:i])
			return nil, errors.Join(errs.Wrap(errs.KindOf(err), err, "deploy %v", n), stopErr, c.Close())
		}
	}
	if err := c.AwaitSettled(ctx); err != nil {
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
	first, cfg := c.Nodes[0], c.Clients[len(c.Clients)-1].Config
	token, err := output(ctx, first.deployed, "token", "create", "--client", "--data", first.Config.Data)
	if err = errors.Join(err, os.MkdirAll(cfg.Mount, 0o755)); err != nil {
		return err
	}
	args := []string{"mount", "--data", cfg.Data, string(bytes.TrimSpace(token)), cfg.Mount}
	if c.leases != "" {
		options = append(options, "leases="+c.leases)
	}
	if list := strings.Trim(strings.Join(options, ","), ","); list != "" {
		args = append(args, "-o", list)
	}
	_, err = output(ctx, first.deployed, args...)
	return err
}

// deploy creates the data directory of a node, starts the node and waits until it serves.
func (c *Cluster) deploy(ctx context.Context, binary string, n *Node) error {
	err := errors.Join(os.MkdirAll(n.Dir, 0o700), os.MkdirAll(n.Config.Mount, 0o755))
	if err == nil {
		err = c.enrollNode(ctx, binary, n)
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

// enrollNode runs dfs init or dfs join. The binary does that itself, because it may use another data
// format than this program.
func (c *Cluster) enrollNode(ctx context.Context, binary string, n *Node) error {
	cfg := n.Config
	args := []string{
		"init", "--cluster", cfg.Cluster,
		"--shards", strconv.Itoa(cfg.Shards), "--replicas", strconv.Itoa(cfg.Replicas),
	}
	if n.N > 1 {
		token, err := output(ctx, binary, "token", "create", "--data", c.Nodes[0].Config.Data)
		if err != nil {
			return err
		}
		args = []string{"join", string(bytes.TrimSpace(token))}
	}
	args = append(args, "--data", cfg.Data, "--listen", cfg.Listen, "--mount", cfg.Mount)
	var settings []byte
	if c.leases != "" {
		settings = fmt.Appendf(settings, "leases = %q\n", c.leases)
	}
	if cfg.RebuildAfter != config.Duration(config.DefaultRebuild) {
		settings = fmt.Appendf(settings, "rebuild_after = %q\n", time.Duration(cfg.RebuildAfter))
	}
	if _, err := output(ctx, binary, args...); err != nil || settings == nil {
		return err
	}
	path := filepath.Join(cfg.Data, datadir.ConfigName)
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	// At the end of the file, the keys could fall into a table.
	return os.WriteFile(path, append(settings, text...), 0o600)
}

// output runs a dfs command and returns what it prints.
func output(ctx context.Context, binary string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, binary, args...)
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
	out, err := output(ctx, n.deployed, "status", "--json", "--data", n.Config.Data)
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
