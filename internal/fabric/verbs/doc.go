// Package verbs implements the fabric over RDMA, where adapters perform one-sided writes without
// the peer's CPU.
//
// It builds on fabric/tcp. Every link starts as a TCP connection, with the usual handshake,
// encryption and checks, over which the two ends negotiate whether their adapters can reach each
// other. If so, all of the owner's traffic uses a reliable connected queue pair. Otherwise the link
// stays on TCP, and Links reports why.
//
//	TCP connection is up    each end sends Offer: its endpoint, or why it has none
//	both have an endpoint   each connects its queue pair and sends Connected
//	peer sent Connected     each probes the queue pair with an empty SEND, then sends Result
//	both Results are known  the link is up: over RDMA if both succeeded, otherwise over TCP
//
// # Traffic on a queue pair
//
// Write posts one RDMA WRITE per 128 KiB. WriteWords posts one per cache line and skips unchanged
// words. The last request of each Flush carries immediate data, which raises a completion at the
// peer. The peer's reader goroutine polls for completions briefly and then sleeps on the completion
// channel.
//
// Control messages use SEND on the same queue pair, because F1 orders them with the writes. The TCP
// connection stays open but idle, so that the death of a peer's process is detected immediately.
//
// Some adapters tear or reorder words. iWARP may place TCP segments in arrival order, and
// guarantees only that a SEND is delivered after all earlier writes are placed (RFC 5040). Software
// adapters copy bytes and may tear words. For such a peer, WriteWords uses SEND and the peer's
// reader stores the words. iWARP also lacks immediate data, so an empty SEND after the writes wakes
// the reader, and each SEND carries its immediate data in the first 8 bytes of the payload.
//
// The 32 bits of immediate data are:
//
//	bits 28-31  kind: 0 wake, 1 message, 2 notices, 3 credits only,
//	            4 words (payload: region, offset, words)
//	bit  27     last portion of a message
//	bits 0-15   flow control credits: the number of reposted receive slots
//
// # Memory registration
//
// A peer needs a region's address and key to write to it. Each link registers every region in its
// own protection domain, so a key is valid for one peer and one connection only. The ends announce
// and revoke regions by sending notices over the queue pair:
//
//	offset size field
//	     0    4 kind     1 region, 2 revoke, 3 revoked, 4 discarded, 5 lookup, 6 absent
//	     4    4 key      remote key (kind region only)
//	     8    8 id       fabric.RegionID; for kind discarded, a number of writes
//	    16    8 address  start address (kind region only)
//	    24    8 size     length in bytes (kind region only)
//
// Before writing to an unknown region, the sender sends a lookup and stalls its queue until the
// reply. The region may exist: the sender may have learned through a third node that the peer is
// ready, before the peer's notice arrived. Discarding this write and performing the next could
// expose a counter without its bytes (F5).
//
// Deregistering memory with writes in flight would make the adapter break the connection.
// Deregister therefore revokes the region and waits for the acknowledgement, which the peer's
// reader sends after its posted writes, without involving its owner. A peer that does not
// acknowledge is disconnected.
//
// Regions live on the Go heap, which does not move, and are pinned while registered. Outgoing data
// is copied to a registered staging buffer unless the owner has declared it with Source, as shards
// does for the local node's ring. The adapter reads a source in place, so a released source stays
// registered until its posted requests complete.
//
// # Building
//
// The adapter code (ibv.go) requires cgo, the build tag verbs and the rdma-core headers. It loads
// libibverbs at run time. Without the tag, the library or an adapter, all links use TCP. InfiniBand
// and RoCE queue pairs are connected directly from the exchanged endpoints. iWARP requires the
// connection manager librdmacm (iwarp.go): one end listens, the other dials, and both present the
// exchanged sequence numbers.
//
// Invariants
//
//	Q1  Requests are posted in the order queued. Only notices may overtake, and a revoked notice
//	    follows every write to its region.
//	Q2  Outstanding requests never exceed the send queue, the staging buffer or the peer's receive
//	    slots. The excess is queued in memory, up to MaxQueued, and the owner never blocks.
//	Q3  An aligned word is never torn, or visible before earlier writes. An RDMA WRITE of words is
//	    no longer than the peer's adapter stores in order, and if the adapter guarantees no order,
//	    the peer's reader stores the words.
//	Q4  The queue pair is destroyed before Down is called, so no memory is written or read
//	    afterwards.
//	Q5  A region's key is valid until Deregister or the end of the link. A source's key is valid
//	    until it is released and its posted requests have completed, or until the end of the link.
//	Q6  Bad input from a peer may end the link or increment a counter. It cannot cause a panic, or a
//	    read or allocation larger than the input.
//	Q7  Both ends of a link choose the same transport.
//	Q8  An idle link uses no CPU.
//
// The lock order is Fabric.regionsMu, peer.mu, Fabric.tcpMu. A link is guarded by its peer's mu.
// Callbacks run with no lock held.
package verbs
