// Package devcluster runs a cluster of node processes on the local machine, for evaluation,
// development and tests. All state is in one directory:
//
//	DIR/node1/node.toml   configuration, written by Create
//	DIR/node1/data/       data directory, made by dfs init or dfs join
//	DIR/node1/log         standard output and error of the node
//	DIR/mnt1/             mount point
//	DIR/clients/1/        data directory and log of a client
//	DIR/client1/          its mount point
//
// Each node is a regular dfs process that listens on a loopback port. It has its own process group
// and outlives the command that started it. The package finds running nodes through the locks on
// their data directories, and gets their status from their control sockets.
//
// # Guarantees
//
//   - A signal is sent only to the current holder of a node's data directory lock, or to a process
//     that the same command started.
//   - A failed Start stops the processes that it launched and reports the failed node's error.
//   - After Stop, no process or mount of the cluster remains, whatever state it was in.
//   - Only one command at a time modifies a cluster.
//   - A start command that was killed at any point can be repeated.
package devcluster
