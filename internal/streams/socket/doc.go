// Package socket carries a session.Session over a Unix socket in a node's data directory, so that
// another process on the machine can use the node's streams. One connection is one session. As with
// the control socket, only the owner of the directory and root can connect. Open and ServeConn use the
// same protocol on any other connection, which the caller must have authenticated.
//
// # Protocol
//
// Both ends send frames: the length of the body (4 bytes, little-endian), a kind (1 byte), the ID of
// a request (8 bytes) and the body. Submissions, entries and calls between programs are encoded by
// package codec, and the other requests by package rpc. Each end numbers its own requests, and the other
// ends each of them with one reply or failure, in any order. The client's first request is a hello with
// its release. The server's only requests are the calls to the client's Handler.
//
// # Cost
//
// A reader that follows a stream sends no request for each Read. The server pushes entries while it
// has credit, which the client renews once in a few MiB. An end writes on the goroutine that has a
// frame to send, and starts another only if the socket is full. The reply to a Submit shares its
// write with the entry that it appended. A round of Submit and Read thus takes one write each way.
//
// # Invariants
//
//	SK1  A session behaves through the socket as it does within the node, including the order of
//	     operations, the kinds of errors and cancellation.
//	SK2  When either end of a session ends, so does the other, and every pending request completes.
//	SK3  A client that stalls, exceeds its limits or sends invalid frames affects only its own
//	     session, and the server queues a bounded amount for it.
//	SK4  A client may lag behind the node's binary by dataformat.ClientLag formats. If it is older, or
//	     if it lacks the node's formats, the client gets no session, and learns why.
//	SK5  The client buffers a bounded amount of entries, and stops following a stream that is no
//	     longer read.
package socket
