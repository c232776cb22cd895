// Package datadir manages the data directory of a node: locking, the data format, the small state
// files, and offline inspection and recovery. The directory contains:
//
//	identity      the cluster and node that it belongs to, and its format
//	node.state    what the node remembers: its roster, its clock and any recovery (nodeState)
//	replica.state what the replica remembers: its incarnation, its epoch and any rewind (replicaState)
//	view          the persistent view state: installed view and Paxos promises
//	floor         the highest timestamp at which a read was served
//	segments/     the log
//	index/        the index, which can be rebuilt from a checkpoint and the log
//	checkpoints/  the latest checkpoint of the index
//	lost          present while the node recovers from the loss of its log
//	rolled-back   present while the replica is known to be an old copy (rollback.go)
//	seen, stored  the landmarks of the node's router and of its replicas (package landmark)
//	halted        present after the node has noticed a rollback of its cluster; prevents further starts
//	aside/        damaged files that only a peer can replace, until the replica is verified
//
// The log and index above belong to the root group, which stores only the registry. The files of the
// filesystem are in the other replicas. Each has a directory groups/ID, with those of the files
// above that describe a replica.
//
// New state belongs into one of the two state files, which change atomically and have a spare copy
// (stateFile). Each other small file has a reason to be apart:
//
//   - The identity does not change while the node runs, so the operator may restore it from a backup.
//     Other versions of dfs must be able to read its format number.
//   - The files view, floor, seen, stored and disks are written often.
//   - The files lost, rolled-back and halted are the operator's switches. An error's hint says when to
//     create or to remove one.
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
//	node.toml     the configuration that dfs init or dfs join wrote
//
// # Invariants
//
//	ND2  A data directory is used by one process at a time, and only for the node and the cluster
//	     that it was created for.
//	ND3  Each start has a higher incarnation than all earlier ones, durable before the first
//	     message. After the loss of the data directory, the clock stands in for the earlier ones. If the
//	     group's log has operations of that incarnation or a later one, the replica starts again before
//	     it submits any; see shards.IncarnationError. The node's router uses the incarnation only once the root
//	     group's log has it (RT18).
//	ND20 A leftover never runs with its view state. It is deleted only when the node's replica has been
//	     verified, or the node needs none.
//	ND11 The node writes to a further disk only below a directory that dfs disk add has created there,
//	     so never into a mount point at which nothing is mounted.
package datadir
