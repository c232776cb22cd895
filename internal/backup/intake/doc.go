// Package intake receives a backup into an empty cluster. The command dfs backup restore reads and
// decrypts the backup (package archive), and hands the rows and the data to a node. So no private
// key reaches the cluster.
//
// # Terms
//
//   - A subgroup is the namespace or a data shard. Each subgroup is owned by one group of
//     replicas.
//   - The registry is the key-value store of the root group, which has all nodes as members. The
//     layout is the record there that says which group owns each subgroup.
//   - A move copies subgroups into a group, by a series of imports, and then activates the copies.
//     Moves are numbered, and a group refuses the steps of a move once a later move has begun. A
//     restore is a move whose rows come from the command.
//   - To seal a subgroup is to make its group stop serving the subgroup.
//   - A lease lets a mount answer from its caches for a directory. An exclusive lease also lets
//     the mount queue changes. An intent is a mount's record that it is changing a directory, and
//     keeps other mounts from getting a lease there.
//
// Package backup has the other terms, and the invariants.
//
// # Phases
//
//	Sealing --> Copying ---------------> Activating
//	   |           +------> Canceled --------^
//	   +--> Reverting, if the cluster was not empty
//
// A restore seals all subgroups before it decides that the cluster is empty. Otherwise a program
// could create a file just after the check, and the restore would delete that file (BI1).
//
// The phase is in the layout (placement.Restore). The command drives only Copying, and can always
// start that phase over. The leader of the root group drives the other phases. So a command that is
// killed leaves the cluster empty, waiting for the next attempt, or completely restored, and never
// serving half of the files.
//
// Copying deletes the cluster's own subgroups, so there is nothing to go back to. To call a restore
// off, the leader restores an empty filesystem (cancel.go).
package intake
