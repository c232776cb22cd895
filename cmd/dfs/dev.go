package main

import (
	"github.com/spf13/cobra"
)

const devHelp = `Run a whole cluster on this machine, to try dfs or to develop it. The cluster is founded like any
other, with dfs init and dfs join.

DIR/mnt1, DIR/mnt2 … are the mounts. DIR/node1, DIR/node2 … hold each node's configuration
(node.toml), data directory (data) and log output (log). The nodes are background processes that
listen on loopback ports. With --clients, DIR/client1, DIR/client2 … are client mounts, whose files
are in DIR/clients.`

func newDev(e *env) *cobra.Command {
	dev := &cobra.Command{
		Use:   "dev",
		Short: "Run a cluster of several nodes on this machine",
		Long:  devHelp,
		Example: `  dfs dev start /tmp/dfs       # three nodes
  dfs dev status /tmp/dfs
  dfs dev kill /tmp/dfs 2      # as a crash would
  dfs dev restart /tmp/dfs 2
  dfs dev stop /tmp/dfs`,
		RunE: runGroup,
	}
	dev.AddCommand(newDevStart(e), newDevStop(e), newDevKill(e), newDevRestart(e), newDevStatus(e))
	return dev
}
