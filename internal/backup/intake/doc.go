// Package intake receives a backup into an empty cluster. The command dfs backup restore reads and decrypts the
// backup (package archive), and hands a node the steps of a shard move. So no private key reaches the cluster.
//
// The phase of a restore is in the layout (placement.Restore). The command drives only Copying, and can always
// start that over. The leader of the root group drives the other phases, so a command that is cut off leaves the
// cluster empty, waiting for the next attempt, or completely restored. To call a restore off, the leader restores an
// empty filesystem (cancel.go).
//
// The layout is the record in the registry that says which group owns each subgroup. To seal a
// subgroup is to make its group stop serving it. A restore seals all subgroups before it decides
// that the cluster is empty. Otherwise a program could create a file just after the check, and the
// restore would delete that file (BI1).
//
// Package backup defines the terms, such as chain, round and cut, and has the invariants.
package intake
