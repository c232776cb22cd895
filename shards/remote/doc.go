// Package remote runs a node's code at a replica of any group: the typed calls of package rpc,
// on top of router.Router.Call. A long reply travels in pages. A client may make only the calls that
// package guard admits.
//
// # Guarantees
//
//   - A caller gets the handler's error with its kind and hint.
//   - A response that depends on a subgroup comes from a replica that owned the subgroup before and
//     after the handler ran.
package remote
