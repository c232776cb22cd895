// Package dataformat numbers the formats of all that dfs stores and sends.
//
// A format covers behaviour as well as encodings. dfs replicates operations and not their effects, so
// a replica that applied an operation by another rule would diverge from its peers. A replica that
// replayed its own log by another rule would change history. Each release therefore keeps the rules
// of earlier formats, and supports a range of formats.
//
// A cluster has one active format. Installing a release does not change the active format, so nodes
// of different releases can be mixed, and a node can go back to the earlier release. dfs upgrade
// finalize activates a newer format once all nodes support that format (internal/node/upgrade).
//
// CONTRIBUTING.md says how to add a format.
package dataformat
