// Package conn serves one connection of /dev/fuse. It mounts, reads requests, passes them through
// go-fuse's ProtocolServer to a Handler, and sends replies and notifications. It knows nothing about files.
//
// # Readers
//
// A reader is a goroutine that holds a slot and blocks in read(2). It serves the request that it reads;
// requests never move between goroutines. A request goes one of three ways:
//
//   - It stays inline, and keeps the slot, if its handler never has to wait.
//   - It is answered later, from a callback, if it waits only for other nodes (ReplyLater).
//   - It is detached, and gives up the slot, when its handler is about to wait (Detach). Requests with large
//     replies are detached from the start, and so is everything but a write while the disk is slow.
//
// When the last reader detaches, another goroutine takes its slot. A reader that blocks without saying so
// is detached by monitorStalls.
//
// Machines with few CPUs have one reader. With two, each request wakes the one that has waited longer, and
// an open-read-close cycle took up to a third longer.
//
// # Interrupts
//
// go-fuse tells a running handler of a signal. For a request that is answered later, the Conn itself
// replies with EINTR once the caller is being killed, or has been asked to stop during an outage (U34 in
// package vfs).
//
// # Lifecycle
//
//	a new mount:  Mount, New, Start ... Done, Drain, Close
//	old process:  Quiesce, HandOver, Drain, Close
//	new process:  New, Restore, Resume
//
// # Invariants
//
//	U6   Some goroutine is always reading requests. A reader that may block gives up its slot, and
//	     one that blocks unexpectedly soon loses it. Each request gets exactly one reply.
package conn
