// Package bundle makes the archive of dfs debug bundle.
//
// The command asks the local node or client on its control socket. It asks every other node itself, over a TLS
// connection of its own, with the keys and the addresses in the local node's data directory. So a bundle needs no
// quorum and no link between the nodes, and the local node need not run. Those are the times at which a bundle is wanted.
//
// Only root and the owner of a node's data directory can read those keys. A client has no such keys, so its bundle
// has only its own part. Package diagnostics says what a part may contain.
package bundle
