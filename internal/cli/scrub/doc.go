// Package scrub takes a running node through the verification of all its replicas, for dfs scrub.
//
// The node verifies and repairs one batch for each request (control.ScrubReplica). The sequence of
// the requests is kept outside the node, because the node restarts when it has rebuilt its replica
// of the root group, and the scrub must then go on.
package scrub
