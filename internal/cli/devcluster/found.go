package devcluster

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/node/datadir"
)

// isNew reports whether the node has yet to be created. A node that has a log but no data directory is
// not new: it has lost its data, and an empty filesystem must not take the place of that data.
func (n *Node) isNew() bool {
	_, err := os.Stat(n.LogPath())
	return err != nil && !datadir.IsDataDir(n.Config.Data)
}

// found creates the new nodes in the way that users do: node 1 with dfs init, and the others with dfs
// join. It starts all nodes, and returns those that it has launched, even on failure.
func (c *Cluster) found(ctx context.Context, binary string) (started []*Node, err error) {
	first := c.Nodes[0]
	if first.isNew() {
		cfg := first.Config
		err := first.create(ctx, binary, "init", "--cluster", cfg.Cluster, "--shards", strconv.Itoa(cfg.Shards),
			"--replicas", strconv.Itoa(cfg.Replicas), "--insecure="+strconv.FormatBool(cfg.Insecure))
		if err != nil {
			return nil, err
		}
	}
	// An earlier attempt may have created more than node 1.
	members := slices.DeleteFunc(slices.Clone(c.Nodes), (*Node).isNew)
	started, err = startAmong(ctx, binary, members, members)
	if err != nil {
		return nil, err
	}
	// Each node serves before the next joins, so the first group always has the first nodes.
	for _, n := range c.Nodes[len(members):] {
		if err := n.join(ctx, binary, first); err != nil {
			return started, err
		}
		joiner := []*Node{n}
		if _, err := startAmong(ctx, binary, joiner, joiner); err != nil {
			return started, err
		}
		started = append(started, n)
	}
	return started, c.awaitStatus(ctx, c.isReplicated)
}

// join runs dfs join with a token from member. The token stays in a file meanwhile, because only the
// same token can finish a join that was interrupted.
func (n *Node) join(ctx context.Context, binary string, member *Node) error {
	path := filepath.Join(n.Dir, "token")
	token, _ := os.ReadFile(path)
	if len(token) == 0 {
		var err error
		token, err = member.output(ctx, binary, "token", "create", "--expires", "720h", "--data", member.Config.Data)
		if err != nil {
			return err
		}
		if err := os.WriteFile(path, token, 0o600); err != nil {
			return errs.Wrap(errs.IO, err, "save the token of %v", n)
		}
	}
	if err := n.create(ctx, binary, "join", string(bytes.TrimSpace(token))); err != nil {
		return err
	}
	return os.Remove(path)
}

// create runs dfs init or dfs join, with args and the flags that the two commands share.
func (n *Node) create(ctx context.Context, binary string, args ...string) error {
	cfg := n.Config
	if err := os.MkdirAll(cfg.Mount, 0o755); err != nil {
		return errs.Wrap(errs.IO, err, "create the mount point of %v", n)
	}
	_, err := n.output(ctx, binary, append(args, "--data", cfg.Data, "--listen", cfg.Listen, "--mount", cfg.Mount)...)
	return err
}

// isReplicated reports whether all nodes vote and all files have their replicas. Before that, the
// cluster would not survive the loss of node 1.
func (c *Cluster) isReplicated(st *control.Status) bool {
	lacksReplicas := func(g control.Group) bool {
		return (g.Namespace || g.Shards > 0) && len(g.Members) < min(st.Replicas, len(c.Nodes))
	}
	return len(st.Members) == len(c.Nodes) && st.Replicas > 0 && !slices.ContainsFunc(st.Groups, lacksReplicas)
}
