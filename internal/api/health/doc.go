// Package health decides whether a cluster is ok, degraded or unavailable. It is the only place that
// does: dfs status, the metrics and the page of dfs ui all show the result of Assess, which is a pure
// function of a control.Status.
//
// Assess derives some faults from the nodes and groups of the status. Others only the affected node
// can see, such as a damaged replica. Each node publishes those, and they arrive in
// control.Node.Faults.
//
// The verdict is never ok while a group has fewer copies than the cluster has had and the operator
// still wants (control.Group.Due). It does not matter how the copy was lost, or whether a node is
// left to be blamed. Only dfs replicas says that the operator wants fewer: to remove a dead node or
// to force a recovery is no choice of fewer copies.
//
// To add a kind of problem, declare it and give it a row in kinds. Then report it from the node (see
// internal/node/faults.go) or derive it in Assess. It then appears in dfs status, on the page and in
// the metric dfs_problem, and raises the alert DfsProblem unless it has a rule of its own.
package health
