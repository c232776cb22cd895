// Package tcp implements the fabric over TCP, with one connection per pair of nodes. One-sided
// writes travel as frames, which a goroutine on the receiver stores in registered memory.
//
//	sender                                      receiver (reader goroutine)
//	Write, WriteWords, Send: queue frames       reads headers into a buffer
//	Flush: non-blocking writev  ------------->  reads payloads into regions
//	writer goroutine: sends the remainder       stores words atomically
//	                                            calls Wake once per batch
//
// Nodes on the same machine use a Unix socket instead (see Listen). A few poller goroutines read
// from all peers using epoll(7).
//
// The node with the lower ID dials, and redials with jittered exponential backoff. An incoming
// connection replaces any existing one from the same peer, because a peer dials only after losing
// its connection.
//
// In the handshake, the dialer sends Hello, the acceptor replies with Hello or Refusal, and the
// dialer replies with Ready or Refusal. After Ready, both ends send frames. All integers are
// little-endian. A handshake message is:
//
//	offset size field   meaning
//	     0    4 magic   "dfsF"
//	     4    1 format  1; all formats share this header, so a refusal is always readable
//	     5    1 kind    1 Hello, 2 Refusal, 3 Ready
//	     6    2 size    body length in bytes
//	     8    4 from    sender's node ID
//	    12    4 to      intended receiver's node ID
//	    16 size body    Hello: Config.Hello; Refusal: the reason as text; Ready: empty
//
// A frame is:
//
//	offset size field   meaning
//	     0    1 kind    1 Write, 2 Words, 3 Message
//	     1    3 zero    reserved, must be zero
//	     4    4 size    payload length in bytes, at most 1 GiB (Message: fabric.MaxMessage)
//	     8    8 region  destination region; 0 in a Message
//	    16    8 off     byte offset in the region; a multiple of 8 for Words; 0 in a Message
//	    24 size payload Words: 8-byte words
//
// For TLS, Config.Secure wraps a connection before anything is sent, and Config.Identify returns
// the peer's authenticated ID. Config.Divert hands connections to other protocols, so that a node
// needs only one port. After the handshake, TLS only encrypts and decrypts, and the socket below it is
// used like a plain one. Its wrapper must therefore survive a read that fails with a temporary error.
//
// Invariants
//
//	K1  A connection sends bytes in the order queued: only the holder of its single send token
//	    (conn.busy) may send.
//	K2  Except for Close, no call by the owner waits for the network or a peer, directly or through
//	    another goroutine.
//	K3  Memory passed to Write is not read after Down, and a region is not written after Deregister.
//	    Readers store only under the registry's lock, and hold it only for copies and non-blocking
//	    reads.
//	K4  Bad input from a peer may close the connection or increment a counter. It cannot cause a
//	    panic or an allocation out of proportion to the input.
//	K5  Callbacks for a peer's connections never interleave: Up, messages, Down, then the next Up.
//	K6  Unauthenticated connections are limited in number and cannot lock out a peer
//	    (pendingHandshakes).
//
// The lock order is Fabric.mu, then peer.mu. registry.mu is taken with neither held. Callbacks run
// with no lock held.
package tcp
