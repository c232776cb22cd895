// Package interpose runs an unmodified, dynamically linked server as a deterministic state machine.
//
// A preloaded library (directory shim) gives the server its connections, their readiness, the time,
// random numbers and process identifiers, and runs its threads one at a time. The server's input is
// a sequence of steps. A step is a time and some events: connections that open, receive data or
// close. It lasts until every thread of the server is blocked or has used up its time slice. Copies
// that start with the same Identity, seed, time and state, and then take the same steps, write the
// same output.
//
// Because the library has all of the server's connections and timers, the server's memory and files
// are all of its state. The library can thus write an image from which another process continues
// (checkpoint.go), and fork a second server for work that the first must not notice.
//
// A profile adapts a known server: it sets or rejects options, and computes a digest of the state,
// saves it and loads it by speaking the server's protocol on an internal connection. Any other
// server has the generic profile, which can do none of that. docs/servers.md lists the limits.
//
// # Invariants
//
//	IP1  Output and state depend only on the identity, the configuration's seed, time and state, and
//	     the steps. They do not depend on real time or on how steps are grouped into batches.
//	IP2  A server runs only if the library has reported in. It has no network socket, and it dies
//	     with the process that started it.
//	IP3  The server writes no more to a connection than its credit. A step of any size is
//	     delivered whole.
//	IP4  A server that starts from what Save wrote has the data that the saved one had.
//	IP5  A program or option that cannot work is rejected before anything starts, with a hint.
//	IP6  A step that does not end in time and a server that exits are reported, never waited for.
//	IP7  A server that starts from a checkpoint continues as the one that wrote it. Taking a
//	     checkpoint leaves no trace in that one.
//	IP8  What a child of the server writes to an inherited pipe or connection arrives, or the write fails.
package interpose
