// Package fabric defines the transport between nodes: one-sided, RDMA-style writes into a peer's
// memory, plus control messages.
//
// A node registers regions of its memory, and peers write into them at an offset without involving
// that node's event loop. Control messages share the same ordered connection and carry infrequent
// traffic such as handshakes, view changes and catch-up.
//
// There are three implementations: fabric/tcp (a reader goroutine stores incoming writes),
// fabric/verbs (RDMA) and fabric/sim (deterministic, for tests). All pass the conformance suite in
// fabric/fabrictest. The code that uses a Fabric and receives its Events is called its owner.
//
// Invariants
//
//	F1  Words (WriteWords) and messages (Send) from one node to one peer take effect in the order
//	    sent, and after all bytes (Write) sent before them, so a counter becomes visible only after
//	    the bytes it counts. Because writes need no action by the receiver, they may overtake: bytes
//	    may land before anything sent earlier, and words before earlier messages. A sender must
//	    therefore not overwrite bytes until it knows that the peer has consumed them.
//	F2  WriteWords stores each word atomically, in ascending address order.
//	F3  Down reports a broken connection exactly once, and nothing sent on that connection takes
//	    effect after Down is called. Up reports the next connection.
//	F4  A write to an unregistered region, or out of a region's bounds, belongs to a view that has
//	    ended. It is counted and discarded.
//	F5  A region receives a prefix of the writes that a node sends to it. Writes to a region use
//	    only the connection that carried the first of them, and are dropped if that connection has
//	    broken or there was none. So a counter never arrives on a new connection without bytes lost
//	    on an old one, however late the owner handles Down. The next view uses new regions and is
//	    unaffected.
//
// F5 constrains only the sender: a peer that registers a region late misses the earlier writes
// (F4). A node therefore registers a view's regions before announcing that it is ready for the
// view.
//
// Events callbacks run on the implementation's goroutines, one at a time per peer, with no lock
// held. They must not block. Write, WriteWords, Send and Flush never block. They must not be called
// concurrently, but may be called from a callback.
package fabric
