// Package shipper uploads the history of a cluster to its backup, in the objects of package format.
//
// # Terms
//
//   - A subgroup is the namespace or a data shard. Its state is rows with timestamped versions. An
//     extent is a row that refers to data of a file. Shards also hold streams, the message logs of
//     replicated objects and servers.
//   - A group is a set of replicas, and owns some subgroups. A move gives a subgroup to another
//     group. The root group has all nodes as members, and stores the registry, a small key-value
//     store.
//   - The target, or store, is the bucket or directory with the backup. Under object lock, a
//     bucket refuses to delete recent objects.
//   - A chain is a full backup and the increments after it, the rounds. A round takes all
//     subgroups up to one timestamp, its cut. An attempt is one try at a round. A run is what one
//     replica uploads in an attempt: rows in parts, and their data in packs.
//   - Thinning discards old moments of the cluster's history. A gap is a period that was thinned
//     before its upload. A purge erases the contents of files, even from snapshots.
//   - A capture keeps a replica's garbage collection from deleting the history that a run has yet
//     to read. A full disk can break a capture, and the attempt then fails.
//   - A dirty set is a bounded record, in memory, of the keys that have changed.
//
// Package backup has the other terms, and the invariants.
//
// # Rounds
//
// All state is in the registry (State), so any node can take over at any point. The leader of the
// root group is the coordinator, and schedules the rounds (coordinator.go). The leader of each
// other group uploads that group's subgroups as a worker (worker.go).
//
//  1. The coordinator announces a cut that is slightly in the future.
//  2. Each worker captures its replica at that cut, and waits for the cut to pass.
//  3. The worker uploads the versions that the chain lacks, and their data (run.go). It takes
//     the changed keys from a dirty set if it can, and otherwise scans the index.
//  4. After each part, the worker records its progress in the registry.
//  5. When all subgroups have reached the cut, the coordinator writes the round. If nothing
//     has changed, the coordinator writes only an idle note (idle.go).
//
// All subgroups need the same cut. Otherwise a restore could have the name of a file without its
// contents. So if one worker fails, or its replica loses a subgroup, the attempt ends for all
// workers. A cut that has passed cannot be captured again, so the coordinator announces a later
// cut.
//
// The recorded progress stays, or else a full backup that takes days might never finish. For the
// keys that are already uploaded, the next attempt adds only the newer versions (Chain.Spans).
//
// A run skips the data of the files in excluded directories, and adds that data when a file leaves
// such a directory (selection.go).
//
// # Chains
//
// The cluster cannot decrypt its backup, and never changes an object, so it cannot remove old data
// from a chain. To reclaim space, the cluster begins another chain, the successor, and deletes the
// old chain once that chain has expired. A full backup may take days, during which new changes need
// a backup too. So the old chain goes on until the successor has caught up. The cluster gives up a
// successor that does not fit into the target (giveup.go).
//
// The coordinator also checks the objects of the current chain, a few at a time (check.go).
package shipper
