// Package reassembly makes a cluster from the disks of one that has lost all its data directories.
//
// The disks have the replicas of all groups but the root, and so all files with their history, snapshots, quotas and
// objects. What is gone is the registry, the list of nodes and every key. The disks hold no copy of a key, because
// disks leave the building more often than machines do. So the result is a new cluster with a new authority, which
// clients join with new tokens.
//
//	dfs node recover --disk   creates the cluster on one machine, with the ID that its node had
//	dfs join --disk           adds each other machine, with the ID that its node had
//	each node                 surveys its disks, and publishes the result in the new registry
//	any node                  makes the Plan once no node is missing, and stores it by compare-and-set
//	each node                 writes the layout and the records of the Plan, and starts its replicas
//
// Until the Plan is stored, no replica runs and no log loses a complete record. So an interrupted step can be
// repeated, and the operator can start over with new data directories. The Plan waits for the operator's word if it
// would leave out a node, or give up a change that is known to have been made.
//
// Each disk has a datadir.Manifest, which lags behind the registry by some seconds, or by months if its node was down.
// The latest one says which nodes to wait for, and how far each group had come at least. Which group owns a subgroup
// is taken from the replicas themselves, because the cluster may have ended in the middle of a move.
//
// The Plan only describes the situation in the terms of packages arbiter and placement, which do the rest:
//
//	what the disks have of a group   its record says                    and so
//	a current replica                all members have lost their views   the longest log takes over
//	only replicas that are behind    all members are gone                the longest log takes over, and rewinds
//	nothing                          all replicas are on removed nodes   its shards start empty, and files are lost
//
// # Invariants
//
//	RA1  No replica runs before the Plan is stored, and all nodes follow the same Plan.
//	RA2  The Plan leaves out a node only if the operator has named it, and loses changes of which a disk knows only
//	     if the operator has seen exactly that loss.
//	RA3  Every subgroup has one owner in the Plan, and every other copy of it is dropped.
//	RA4  The new cluster gives no ID of a node, client, group or move out again that a disk knows of.
package reassembly
