// Package hub gives the programs of one node their sessions (package session), on top of the node's
// router.
//
//	Submit --> window --> router.Programs --> the stream's group --> each replica: index, log, tail
//	Read, Head, State, Section, Sync --> query --> the local replica, or the hub of a gateway
//	Call --> router.CallNode --> the hub of another node --> the handler of a session
//
// # Reading
//
// One function answers a query, on whichever node has a replica. The node's own sessions call it
// directly. Those of other nodes reach it through router.Ask, where a Read is a long poll.
//
// A tail holds the last entries of a stream in memory. Every replica keeps session.VolatileBytes of
// a volatile stream until that has been idle for a minute, and 8 MiB of a persistent stream while
// it has a reader. A node keeps 256 MiB in all, and shortens its longest tail first. If the tail
// lacks an entry, a persistent one comes from the log and a volatile one from the tail of another
// node.
//
// # Sharing a node with the filesystem
//
// The sessions have a router stream of their own, and less than 1 MiB of data in flight unless a
// batch is larger. That is below the level at which the engine throttles bulk data, so however fast
// programs send, an operation of the mount finds room in the ring and little ahead of it.
//
// # Eviction
//
// A member is dead if its session has ended, or if the root group's view lacks its node or has a
// later incarnation. After a change of that view, each replica submits a Leave for the dead members
// of its streams. So does a session before an operation whose outcome depends on the members.
//
// # Concurrency
//
// The package starts goroutines and blocks only through Config.Scheduler. Hub.mu guards all state.
// The event loops take it, so it is never held across a call that can step an engine.
//
// # Invariants
//
//	HB1  A query shows only what a linearizable read of the same replica could show at that moment.
//	HB2  A query fails with errs.Stale or errs.NotFound only after a linearizable check, and for a
//	     volatile stream only if no reachable node has the entry.
//	HB3  A session's operations follow what the node's sessions have read, and what their callers
//	     and callees on other nodes had (RT2 of router).
//	HB4  A tail shows no entry that a crash has lost, and the tails take bounded memory.
//	HB5  Dead members leave their streams, and no Join, Create or Delete finds one that was dead
//	     before.
//	HB6  Once a session has ended, its methods return and the callbacks of its operations have run.
//	HB7  The sessions have a bounded number of bytes and of requests in flight.
package hub
