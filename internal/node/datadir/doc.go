// Package datadir manages the data directory of a node: locking, the data format, the small state
// files, and offline inspection and recovery. The directory contains:
//
//	identity      the cluster and node that it belongs to, and its format
//	incarnation   the number of the latest start
//	view          the persistent view state: installed view and Paxos promises
//	floor         the highest timestamp at which a read was served
//	segments/     the log
//	index/        the index, which can be rebuilt from a checkpoint and the log
//	checkpoints/  the latest checkpoint of the index
//	lost          present while the node recovers from the loss of its log
//	recovered     present after dfs node recover, until the namespace knows what it may have missed
//	seen, stored  the landmarks of the node's router and of its replicas (package landmark)
//	halted        present after the node has noticed a rollback of its cluster; prevents further starts
//	forked        present beside it if the history of the root group differs too
//	aside/        damaged files that only a peer can replace, until the replica is verified
//
// The log and index above belong to the root group, which stores only the registry. The files of the
// filesystem are in the other replicas. Each has the same files, except identity, in:
//
//	groups/ID/          the replica of group ID
//	groups/ID/epoch     its epoch (package arbiter)
//	groups/ID/rewind    present from a takeover by an out-of-date replica until its rewind
//	group-incarnation   the highest incarnation of any replica that was deleted or is on another disk
//
// The data directory is disk 0 of the node. Any further disk is a directory that the operator has named:
//
//	disks                     in the data directory: the disks, and which has each replica
//	DISK/dfs-RANDOM/label     the cluster and node that it belongs to
//	DISK/dfs-RANDOM/manifest  what dfs node recover needs to know if all data directories are lost
//	DISK/dfs-RANDOM/probe     written every few seconds, to find out whether the disk works
//	DISK/dfs-RANDOM/groups/   as above
//
// A copy of a replica that the file disks does not name is a leftover. It remains from a move, or was on a
// disk that has returned after the replica was rebuilt elsewhere.
//
// A state transfer adds temporary directories (transfer.go). Unless the node is standalone, there are also:
//
//	keys/         certificates and keys of the node and the CA
//	roster        each node's admission time, the last configuration, and pending moves
//	forced        the nodes that dfs node recover has declared lost, until they are removed
//	recovering    present while Recover is unfinished; prevents starts
//	reassembly    present while the node waits for the disks of the other nodes (package reassembly)
//	left          the time at which the node left the cluster; prevents further starts
//	node.toml     the configuration that dfs init or dfs join wrote
//
// # Invariants
//
//	ND2  A data directory is used by one process at a time, and only for the node and the cluster
//	     that it was created for.
//	ND3  Each start has a higher incarnation than all earlier ones, durable before the first
//	     message. This holds even after the loss of the data directory, unless the clock went back.
//	ND10 A leftover never runs with its view state. It is deleted only when the node's replica has been
//	     verified, or the node needs none.
//	ND11 The node writes to a further disk only below a directory that dfs disk add has created there,
//	     so never into a mount point at which nothing is mounted.
package datadir
