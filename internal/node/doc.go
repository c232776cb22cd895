// Package node runs one dfs node. It validates the configuration, the data directory and the mount
// point, assembles the lower layers, and shuts them down in order.
//
//	Config --> OpenDataDir --> log, index --> fabric --> shards --> fusefs (mount)
//	                 |                                     |
//	            lock, identity,                     control socket: status, stop
//	            incarnation
//
// Checks run before any persistent change, and each failure carries a hint for the operator
// (package hint). After a fatal error, such as a failed sync, the node stops serving and exits; it
// never retries and acknowledges. A corrupt index is not fatal: the node restarts and rebuilds it
// from the log.
//
// # Components
//
// Run creates one instance per incarnation. The instance wires these components together, and none
// of them refers back to it:
//
//	storage      the log, the index and disk space
//	membership   links to peers; joining, leaving and moving nodes
//	lockReaper   releases the file locks of dead nodes
//	mounter      the FUSE mount
//	upgrader     prepares a live upgrade
//	controlAPI   serves the control socket and reports status
//
// The change feed and the background tasks are in packages changefeed and maintenance.
//
// # Membership
//
// A static cluster (dfs dev, tests) lists its nodes in their configuration files. Its links are
// unencrypted, and restricted to one machine unless "insecure" is set. A dynamic cluster is created
// by dfs init and has a certificate authority (package identity). Its nodes are added and removed
// by view changes: the newest view lists the nodes and their addresses. Its data directories also
// contain:
//
//	keys/      certificates and keys of the node and the CA
//	roster     each node's admission time, the last configuration, and pending moves
//	left       the time at which the node left the cluster; prevents further starts
//	node.toml  the configuration that Init or Join wrote
//
// Joining has two steps. First, a replicated namespace.Claim consumes the token and assigns a node
// ID. The joiner receives its certificate and becomes a learner ("expected" in the status): all
// nodes connect to it, but it does not count towards quorums, so a learner that never starts is
// harmless. Second, once it has caught up, the leader (the first member of the view) adds it to the
// configuration and the view in a single view change. Both steps survive crashes: the joiner can
// retry at any node, and the next leader closes completed claims.
//
// A replaced node is removed before its successor becomes a learner, because its Paxos promises
// were lost with its disk. A removal that would leave no quorum is rejected.
//
// A leaving node first drains its data (decommission.go) and then asks a peer to remove it, because
// a node never sees the view that excludes it. For the same reason, a node that was removed while
// down has to find out by asking its peers (diagnose.go).
//
// # Invariants
//
//	ND1  Config.Validate reports all errors at once, each with its key, and depends only on the
//	     configuration.
//	ND2  A data directory is used by one process at a time, and only for the node, cluster and
//	     member set that it was created for.
//	ND3  Each start has a higher incarnation than all earlier ones, durable before the first
//	     message. This holds even after the loss of the data directory, unless the clock went back.
//	ND4  A graceful shutdown unmounts, then stops the engine, then closes the log, so no
//	     acknowledged operation is lost.
//	ND5  Links to other machines use mutual TLS with the certificates of package identity, unless
//	     "insecure" is set.
//	ND6  Node IDs are assigned in increasing order by the replicated state machine. Only dfs node
//	     replace reuses one.
//	ND7  The identity file is written last when a data directory is created, so an interrupted init
//	     or join can be repeated.
//	ND8  During a live upgrade (upgrade.go), applications keep their open files and locks. If the
//	     new binary fails to serve, the mount and the locks are released as after a crash.
//	ND9  An address that was set without a quorum only changes where nodes dial. It enters the
//	     configuration once there is a quorum and the node has proven its identity there (move.go).
package node
