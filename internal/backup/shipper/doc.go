// Package shipper uploads the history of a cluster to its backup, in the objects of package format.
//
// All state is in the registry (State), so any node can take over at any point. The leader of the root group
// schedules (coordinator.go), and the leader of each other group uploads that group's subgroups (worker.go).
// A round goes as follows:
//
//  1. The coordinator announces a cut, a moment ahead.
//  2. Each worker captures its replica at that cut (group.Capture), and waits for the cut to pass.
//  3. It uploads the versions that the chain lacks, and their data (run.go). It learns which keys have changed
//     as a shard move does, from a group.DirtySet, and otherwise finds them in the index.
//  4. After each part, it records in the registry how far it has come.
//  5. When all subgroups have reached the cut, the coordinator writes the round. If nothing has changed, the
//     coordinator writes only a note that replaces an earlier one (idle.go).
//
// If a worker fails, or its replica loses a subgroup, the attempt ends for all and the coordinator announces
// a later cut. What the workers have recorded stays: the next attempt uploads only the newer versions of those
// keys, and then goes on where the last one stopped.
//
// The first cut of a chain is a full backup. The cluster cannot read its backup, and may not change an
// object, so it reclaims space by beginning another chain and deleting the old one when that has expired.
// The old chain goes on until the new one has caught up, or is given up (giveup.go). The coordinator also checks
// the objects of the current chain, a share at a time (check.go).
//
// A run skips the data of the files in excluded directories, and adds that data when a file leaves (selection.go).
//
// A capture keeps a replica from collecting the history that a run has yet to read. A full disk can
// break a capture, and the attempt then fails. A dirty set is a bounded record, in memory, of the
// keys that have changed.
//
// Package backup defines the terms, such as chain, round and cut, and has the invariants.
package shipper
