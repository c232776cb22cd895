// Package clientlink implements the connection between a client and a node.
//
// A client dials a node's only port. If the cluster has a certificate authority, the connection
// uses TLS (see package identity). Otherwise it is plain, and the node tells it from a link between
// nodes by its first byte. Both sides then exchange frames:
//
//	bytes  field
//	1      Kind
//	4      length of the body, little-endian
//	n      body
//
// The client sends a Hello and the node answers with a Welcome. After that, most frames carry the
// messages of package router, which this package does not interpret. The other bodies are
// encoded by package rpc. A request, its reply and its cancellation begin with a number of 8 bytes that
// the client has chosen.
//
// A program that calls objects sends no such messages. Its connection carries a byte stream instead
// (stream.go), with the protocol of package socket.
//
// Each side sends a heartbeat in every Interval in which it has sent nothing else. Silence is
// counted in intervals that the observer has lived through, so a process that was paused does not
// blame its peers.
//
// # Invariants
//
//	CL1  Send never blocks. If the peer does not read, the connection is closed once the queue
//	     exceeds its limit.
//	CL2  Frames arrive complete and in order, or the connection ends.
//	CL3  Malformed input causes an error, never a panic or an allocation beyond the size limit.
package clientlink
