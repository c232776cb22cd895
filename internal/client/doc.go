// Package client runs a client mount: the filesystem on a machine that stores none of it and takes
// no part in any view.
//
// A client's data directory holds its key, its ID and the addresses of the nodes. Enroll creates it
// from a token (package dial). Run mounts the filesystem over a router that has no replicas, and so sends every
// request to a node. It dials a node when the router first needs it (session.go), and keeps one of
// them as its home (home.go). Package clients is the other side.
//
// If a node fails, the router resends its requests to another, and open files are unaffected. If
// the client was fenced while it was unreachable, its applications may believe that they hold locks
// that they have lost. Their open files then fail, and a new incarnation serves the mount point.
// Package mount has the ways in which a mount outlives an incarnation.
//
// # Invariants
//
//	CM1  One process at a time uses a data directory, and an interrupted enrolment can be repeated.
//	CM2  A client uses a node only if their clocks differ by no more than the cluster's limit.
//	CM3  A mount continues as long as any node with a quorum is reachable. It ends when a node says
//	     that the client was revoked or that the incarnation is over.
//	CM4  With the option bg, a client that reaches no node mounts anyway. Calls wait, and it keeps trying.
//	CM5  Open files and locks survive a live upgrade and a remount, unless the client is fenced meanwhile.
//	CM6  A client that finds its cluster rolled back stops, and says so in its status. Only a new mount, which
//	     has no open files, accepts the older state, and only once the client has reported the rollback.
package client
