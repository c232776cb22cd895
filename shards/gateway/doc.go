// Package gateway is the server's half of the protocol of package router, which defines the terms. A
// Gateway serves the requests of routers from the replicas of its node.
//
//	node or client --> Peer --> Session --> Guard --> engine    operations and syncs, in order
//	                              |           +-----> index     reads and queries, concurrently
//	               <--------------+-- tracker <------ journal   changes of the keys that were read
//
// A Peer is one connection, and has a Session for each group that the other end uses. The node's own
// router has local Sessions, which need neither a Peer nor a tracker.
//
// # Clients
//
// A node is trusted, and a client is not. A Guard authorizes each request of a client, and redacts
// the changes that the client hears of (guard.go). The Session bounds the client's memory and work
// (RT7), slows a client that fills the log with overhead (session.go), and translates rows for a
// client of an earlier release (format.go).
//
// # Opening a session
//
// Before a new Session answers, it gives its group the fences that the group has missed (fences.go),
// and checks that the group has lost nothing that the router has seen (serve.go).
//
// # Concurrency
//
// The package starts goroutines and blocks only through Config.Scheduler. Session.mu is never held
// across a call that may block.
//
// # Invariants
//
// The numbers are shared with package router.
//
//	RT7   A malformed or unauthorized request changes nothing, and a peer's requests take bounded
//	      memory.
//	RT12  A gateway serves no request of a format that its node has not promised, and no request
//	      of a client in a format that the gateway does not know to be active.
//	RT13  A router hears only of operations that its own format has.
//	RT14  A client of an older format gets rows that it can decode, and the same data as any other router.
package gateway
