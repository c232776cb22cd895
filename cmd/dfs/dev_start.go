package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/execpath"
	"dfs/internal/linux/mountpoint"

	"github.com/spf13/cobra"
)

func newDevStart(e *env) *cobra.Command {
	var o devcluster.Options
	var clients int
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "start DIR",
		Short: "Create a cluster, or start its stopped nodes",
		Long: `Create a cluster in DIR unless there is one, start its nodes, and return when all of them are
mounted and serving, and the groups of a new cluster have formed. Running nodes are left
alone. --clients adds client mounts, also to an existing cluster.`,
		Example: `  dfs dev start /tmp/dfs
  dfs dev start /tmp/one --nodes 1
  dfs dev start /tmp/dfs --clients 2`,
		Args: needArgs("a directory"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if clients < 0 || clients > devcluster.MaxClients {
				return usageError("for example: --clients 2", "--clients %d is not between 0 and %d", clients,
					devcluster.MaxClients)
			}
			return e.devStart(cmd, args[0], o, clients, timeout)
		},
	}
	cmd.Flags().IntVar(&o.Nodes, "nodes", 3, "number of nodes of a new cluster")
	cmd.Flags().IntVar(&clients, "clients", 0, "have at least this many client mounts, DIR/client1 and so on")
	cmd.Flags().IntVar(&o.Shards, "shards", 0, "number of data shards of a new cluster (default 128)")
	cmd.Flags().IntVar(&o.Replicas, "replicas", 0, "replicas per data shard, for a new cluster (default 3)")
	cmd.Flags().DurationVar(&o.Cache, "cache", 0,
		"kernel cache timeout for names and attributes, for a new cluster (default 0s: coherent)")
	cmd.Flags().BoolVar(&o.Insecure, "insecure", false,
		"do not encrypt the links of a new cluster, so that they may use RDMA")
	cmd.Flags().DurationVar(&timeout, "wait", time.Minute, "how long to wait for the nodes to serve")
	return cmd
}

func (e *env) devStart(cmd *cobra.Command, dir string, o devcluster.Options, clients int, timeout time.Duration) error {
	if err := mountpoint.CheckFUSE("/dev/fuse"); err != nil {
		return refused{err}
	}
	c, made, err := openOrCreate(cmd, dir, o)
	if err != nil {
		return err
	}
	defer c.Close()
	if made {
		e.say("created a cluster of %s in %s", nodesText(len(c.Nodes)), c.Dir)
	}
	if err := c.AddClients(clients); err != nil {
		return err
	}
	started, err := start(cmd.Context(), c, c.All(), timeout)
	if err != nil {
		return err
	}
	if made {
		ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
		defer cancel()
		if err := c.AwaitSettled(ctx); err != nil {
			return err
		}
	}
	if len(started) == 0 {
		e.say("%s already running", nodesText(len(c.Nodes)))
	}
	for _, n := range c.All() {
		e.print("%s\n", n.Config.Mount)
	}
	return nil
}

func nodesText(n int) string {
	if n == 1 {
		return "1 node"
	}
	return fmt.Sprintf("%d nodes", n)
}

// openOrCreate opens the cluster in dir, or creates it. It fails if a flag contradicts an existing
// cluster.
func openOrCreate(cmd *cobra.Command, dir string, o devcluster.Options) (c *devcluster.Cluster, made bool, err error) {
	c, err = devcluster.Open(dir)
	if errors.Is(err, errs.NotFound) {
		c, err = devcluster.Create(dir, o)
		return c, true, err
	}
	if err != nil {
		return nil, false, err
	}
	for _, flag := range []struct {
		name      string
		different bool
	}{
		{"nodes", o.Nodes != len(c.Nodes)},
		{"shards", o.Shards != c.Nodes[0].Config.Shards},
		{"replicas", o.Replicas != c.Nodes[0].Config.Replicas},
		{"insecure", o.Insecure != c.Nodes[0].Config.Insecure},
		{"cache", o.Cache != time.Duration(c.Nodes[0].Config.Cache)},
	} {
		if cmd.Flags().Changed(flag.name) && flag.different {
			c.Close()
			err := errs.New(errs.Exists, "the cluster in %s was created with a different --%s", c.Dir, flag.name)
			return nil, false, hint.Add(err, "choose a new directory, or leave out --%s", flag.name)
		}
	}
	return c, false, nil
}

// start runs the nodes with the current binary and returns those that were not already running.
func start(ctx context.Context, c *devcluster.Cluster, nodes []*devcluster.Node,
	timeout time.Duration) ([]*devcluster.Node, error) {
	self, err := execpath.Get()
	if err != nil {
		return nil, err
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	started, err := c.Start(limited, self, nodes)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return started, err
}
