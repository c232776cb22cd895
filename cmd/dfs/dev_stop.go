package main

import (
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/hint"

	"github.com/spf13/cobra"
)

func newDevStop(e *env) *cobra.Command {
	return &cobra.Command{
		Use:   "stop DIR",
		Short: "Stop a cluster and unmount it",
		Long: `Shut down all clients and nodes of the cluster in DIR, wait for them to exit, and remove their mounts,
including stale ones. The data is kept for the next dfs dev start.`,
		Example: "  dfs dev stop /tmp/dfs",
		Args:    needArgs("a directory"),
		RunE: func(_ *cobra.Command, args []string) error {
			c, err := devcluster.Open(args[0])
			if err != nil {
				return err
			}
			defer c.Close()
			return e.stop(c, c.All())
		},
	}
}

func (e *env) stop(c *devcluster.Cluster, nodes []*devcluster.Node) error {
	forced, err := c.Stop(nodes)
	for _, n := range forced {
		e.say("%v did not shut down cleanly and was killed; see %s", n, n.LogPath())
	}
	return err
}

func newDevKill(e *env) *cobra.Command {
	return &cobra.Command{
		Use:   "kill DIR N|clientN|all",
		Short: "Kill a node to simulate a crash",
		Long: `Send SIGKILL to node N, to a client or to all of them. Changes that a node has not logged are lost, and
its mount fails with "transport endpoint is not connected" until dfs dev restart or dfs dev stop.`,
		Example: "  dfs dev kill /tmp/dfs 2\n  dfs dev kill /tmp/dfs all",
		Args:    needArgs("a directory", "the number of a node, or all"),
		RunE: func(_ *cobra.Command, args []string) error {
			c, err := devcluster.Open(args[0])
			if err != nil {
				return err
			}
			defer c.Close()
			nodes, err := c.Select(args[1])
			if err != nil {
				return usage{err}
			}
			return c.Kill(nodes)
		},
	}
}

// isDown reports whether a node is known not to run.
func isDown(n *devcluster.Node) bool {
	pid, err := control.Holder(n.Config.Data)
	return pid == 0 && err == nil
}

func newDevRestart(e *env) *cobra.Command {
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "restart DIR N|clientN|all",
		Short: "Restart a node",
		Long: `Stop node N, a client or all of them, start them, and return when they are serving. A node that was
killed continues its mount, so bind mounts work again.

A node that lacks a quorum is left running and waits for one. The restart that completes the quorum
returns when that node is serving too.`,
		Example: "  dfs dev restart /tmp/dfs 2\n  dfs dev restart /tmp/dfs all",
		Args:    needArgs("a directory", "the number of a node, or all"),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := devcluster.Open(args[0])
			if err != nil {
				return err
			}
			defer c.Close()
			nodes, err := c.Select(args[1])
			if err != nil {
				return usage{err}
			}
			if err := e.stop(c, slices.DeleteFunc(slices.Clone(nodes), isDown)); err != nil {
				return err
			}
			started, err := start(cmd.Context(), c, nodes, timeout)
			for _, n := range started {
				if s := n.State(cmd.Context()); s.Status != nil && s.Status.Phase == control.Waiting {
					e.say("node %d is waiting for a quorum; to start the other nodes: dfs dev start %s", n.N,
						hint.Quote(args[0]))
				}
			}
			return err
		},
	}
	cmd.Flags().DurationVar(&timeout, "wait", time.Minute, "how long to wait for the nodes to serve")
	return cmd
}
