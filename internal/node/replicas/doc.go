// Package replicas hosts a node's replicas of the groups other than the root. It creates, runs,
// repairs and deletes them as the registry demands, without disturbing the mount.
//
// Each group has two goroutines, which execute the decisions of package arbiter. The placer decides on which
// disk the replica is: it moves it, or replaces it if its disk has failed. The supervisor runs it there. A
// Replica is one run of a group's engine, with its own incarnation, channel, log and index. Replicas
// that exist on disk start without waiting for the registry.
//
// All replicas but that of the first group share a cache of index blocks.
//
// The package blocks only through a tasks.Scheduler, and reaches the disk only through a Store, so
// that tests/sim/groups can run it.
//
// Invariants
//
//	RH1  A replica is attached and visible from the start of its engine until it stops. Its log and
//	     index are closed only after its tasks and readers have finished.
//	RH2  The failure of a replica affects neither other groups nor the node. The supervisor repairs what
//	     it can, and otherwise restarts the replica after a growing delay.
//	RH3  A replica that has taken over although it was out of date is neither attached nor visible,
//	     and admits no other, until group.Replica.Rewind has succeeded. This holds across restarts.
//	RH4  A disk that does not work affects only the replicas on it, even if calls to it never return.
//	     Once the placer has left such a replica behind, it sends no message and answers no request.
//	RH5  A replica that moves to another disk stops only after it has left its group. So moves between
//	     disks that work lose no operation that has returned, even if all replicas move at once.
package replicas
