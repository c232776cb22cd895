// Package shards is the replication engine of a node. It replicates a StateMachine by feeding
// events from the fabric, the log and the clock to the pure cores (views, sst, multicast) and
// executing their effects.
//
//	Submit --> own ring --+                        +--> log --> index --> calls and reads
//	                      |  Step: read the table, |
//	peers' rings, rows ---+  receive, acknowledge, +--> rings and rows of the peers (fabric)
//	links, syncs ---------+  publish, deliver      +--> views: wedge, agree, install
//
// All members of a view apply all operations in one total order, so a node's operations take effect
// everywhere in submission order, across subgroups, without waiting for each other. Every member
// stores all data; package router spreads data over several groups, each with engines of its own.
//
// A node acknowledges a message before it applies it, and no node applies a message until all have
// acknowledged it. A read is therefore linearizable once the local node has applied everything that
// it has acknowledged of the subgroup (ReadLatest). A historical read needs no such wait: after the
// time frontier has passed T, the index as of T never changes (ReadAt).
//
// # Structure
//
// Node holds the ordering path: submit.go, step.go, deliver.go, read.go and view.go. The rest is in
// components that own their state. components.go connects them, and events.go routes messages and
// ticks to them. Those that keep a view running are in this package:
//
//	callers      callers, waitList, cork, bulkThrottle, catchUpThrottle
//	storage      applier, syncer, floorSaver
//	liveness     heartbeats, failureDetector, readLease, wallClock, selfEviction, demoter
//	membership   reconfigurer, Arbitration
//	catching up  logFetcher, logServer, tailSearch, missingData, backfiller
//
// Those that look after the stored state have packages of their own. They cannot reach a Node: each
// gets the event loop (internal/loop), and a Config that lists all else that it needs.
//
//	capacity  the free space of the members; admission control
//	compare   finds a replica whose state differs
//	gc        garbage collection, log compaction and erasure
//	repair    reads and scrubs data, and rewrites corrupt records
//	rebuild   replaces a replica that cannot be repaired
//	transfer  copies the whole state to another node
//
// # Concurrency
//
// The event loop is the sequence of calls to Step, which one goroutine makes at a time: Run, or a
// goroutine that would otherwise wait, such as a fabric reader that has drained its connection
// (fabric.Doorbell). The simulator calls Step itself and runs a whole cluster on one goroutine.
// State belongs to the event loop unless it is atomic or documented otherwise. Slow log access runs
// in the background (Config.Work) and posts its result to the loop. Mutexes are held briefly and
// never nested. Callers must not hold a lock that an OnApply or OnAcknowledge callback takes.
//
// Invariants
//
//	G1  Every replica applies the same operations in the same order at the same timestamps.
//	G2  A current read returns only after all operations of its subgroup that were acknowledged
//	    before the call are applied, and only under a read lease, during which no view without this
//	    node can be open. Operations delivered between two views are neither answered nor visible
//	    until the leases on the first view have expired.
//	G3  A read at T returns only when no operation at or before T can be delivered, in this or a
//	    later incarnation, and every member has persisted the state that it shows.
//	G4  An operation is applied exactly once. It carries its origin, incarnation and counter, and
//	    undelivered operations are resent in the next view. A node submits nothing under an
//	    incarnation that a predecessor has reached; see IncarnationError.
//	G5  An operation is logged before it is applied, and applied before any caller is notified.
//	G6  A record counts as persisted only after a sync that began after its append has succeeded.
//	    A failed sync stops the replica.
//	G7  After a restart the log is replayed into the index before the node sends anything.
//	G8  A node logs a record without its data only when it fetches the record: because the data is
//	    reclaimed or corrupt at the source, or because the local disk is full.
//	G9  Before a node reports that it has caught up, all data that is not reclaimed (R5 of record)
//	    is durable on it, unless no peer can supply it. Data from a peer is verified against the
//	    local checksums. A read waits while an absent node may have its data.
//	G10 The OnAcknowledge callback sees an operation before this node acknowledges or publishes it.
//	    Caches that the callback invalidates are thus gone before the operation is visible anywhere.
//	G11 Garbage collection deletes only data that is invisible at every retained timestamp. It uses
//	    retention state that all members have persisted, so no view change can expose it again.
//	G12 Compaction drops a whole record only if it holds no retained data and its effect is in a
//	    durable index checkpoint that cannot be rolled back. A node that needs such a record gets a
//	    state transfer and, once that is durable, restarts as if it had lost its log.
//	G13 Nodes whose logs hold different operations up to the same version do not continue together:
//	    every fetch and every view change compares their running hashes. A replica then gives up no
//	    more than the operations from the first difference on.
//	G14 An operation is delivered only in a view for which the state machine's Fence accepted it.
//	    The filesystem uses this never to revoke a lock of a member.
//	G15 A member that stays far slower than its peers leaves the view if a quorum remains. It
//	    throttles no writer, and returns only when it keeps up or is needed.
//	G16 The rings of a view take at most five times Config.RingBytes, except those that members have
//	    asked to be larger. Every operation that fits a full ring can be sent in a view of any size.
//	G17 The data of a volatile operation reaches OnDeliver on the replicas that receive it in a
//	    view. No log stores it, and no node considers it missing.
//	G18 A corked operation is published by the next step. That follows the completion of an earlier
//	    operation, a wait for it, or MaxCorkDelay.
//	G19 A member whose state differs from that of a majority at the same version stops when the members
//	    next compare their digests.
//	G20 A rebuild discards a damaged replica only once a verified and complete copy is durable beside
//	    it, and while its source is in the open view or a view runs without the damaged replica.
//	G21 A replica does not give up its landmark, an operation that all members have persisted, to follow a
//	    peer that lacks it. That peer has been rolled back, and the replica may have the last copy.
//	G22 A node sends no operation that it cannot decode. A replica whose log has such an operation applies
//	    all earlier operations and then halts.
//	G23 A replica that leaves keeps its rings until some node has installed a later view, unless it is evicted.
package shards
