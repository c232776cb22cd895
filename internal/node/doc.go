// Package node runs one dfs node. It validates the configuration, the data directory and the mount
// point, assembles the lower layers, and shuts them down in order.
//
//	Config --> datadir.Open --> root group --> registry --> replicas --> router --> mount
//	                 |                                                      |
//	            lock, identity,                                     control socket: status, stop
//	            incarnation
//
// Checks run before any persistent change, and each failure carries a hint for the operator
// (package hint). After a fatal error, such as a failed sync, a replica stops; it never retries and
// acknowledges. Package replicas repairs and restarts a replica of files while the mount uses the other
// nodes. For the replica of the root group, the whole node restarts and keeps its mount (repair.go).
//
// # Components
//
// Run creates one instance per incarnation. The instance wires these components together, and none
// of them refers back to it:
//
//	storage               the files of the root group's replica, and disk space
//	replicas.Host         the replicas of the other groups
//	rebalance.Controller  plans the groups, feeds the router and moves shards
//	membership.Manager    links to peers; joining, leaving and moving nodes
//	reassembly.Coordinator  makes a new registry from the disks, after all data directories were lost
//	changefeed.Feed       the change feed behind dfs watch
//	maintenance.Tasks     retention, budgets, quotas and garbage collection
//	shipper.Shipper       uploads the backup; intake.Intake receives one
//	lockReaper            releases the file locks of dead nodes
//	nodeMount             decides when to mount; the mount.Host outlives the instance
//	upgrader              prepares a live upgrade
//	controlAPI            serves the control socket and reports status
//
// # Invariants
//
// ND1 is in package config, ND2 and ND3 in datadir, ND6 and ND7 in membership.
//
//	ND4  A graceful shutdown unmounts, then stops the engine, then closes the log, so no
//	     acknowledged operation is lost.
//	ND5  Links to other machines use mutual TLS with the certificates of package identity, unless
//	     "insecure" is set.
//	ND8  During a live upgrade (upgrade.go), applications keep their open files and locks. If the
//	     new binary fails to serve, the mount is aborted and the locks are released.
//	ND9  An address that was set without a quorum only changes where nodes dial. It enters the
//	     configuration once there is a quorum and the node has proven its identity there
//	     (membership/move.go).
//	ND10 No problem with its mount keeps a node of a cluster from storing and voting. It reports the
//	     problem and keeps trying (mount.go). A standalone node has no other purpose, and stops.
package node
