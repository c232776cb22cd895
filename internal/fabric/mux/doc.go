// Package mux runs many channels over one fabric. Each channel is itself a fabric.Fabric with its
// own events, regions and links. The package has no goroutines and reads no clock, so it also runs
// in the simulator.
//
// Two channels always exist, and their links are the physical ones: Root, for the engine of the
// root group, and Messages, for the router. Open adds a channel for the engine of another group.
// Its link to a peer, a session, is up while the peer has a channel with the same key. The node
// with the lower ID dials:
//
//	lower ID                      higher ID
//	                         <-   Announce{key}, when the channel opens
//	Dial{session, key, token} ->
//	                         <-   Accept{session, token}, or Reset if there is no such channel
//
// A token identifies one opening of a channel. The physical ID of a region is a hash of its ID and
// its owner's token, so regions collide neither across channels nor across openings. The low bits
// name the channel, which lets a write wake only that channel's owner.
//
// One-sided writes cannot be refused per sender, so a session ends by agreement. Each end stops
// sending, sends Close, and answers the other's Close with Closed, which proves that its writes
// have landed. A channel that closes has no regions left, and sends Reset instead.
//
// A message starts with a kind (1 byte) and a session (8 bytes, little-endian). Data continues with
// the payload. Dial, Accept and Announce continue with a group (2 bytes), an epoch (4) and a token
// (8). A large payload travels as a message of its own after Next, which saves a copy.
//
// All channels share the link's send queue, so one channel's bulk data delays the others.
//
// Invariants
//
//	MX1  Each channel satisfies F1 to F5 of package fabric, with one exception: Down after
//	     Disconnect needs a reply from the peer's multiplexer. A second Disconnect drops the
//	     physical link, as do fabric.ErrCongested and Disconnect on Root or Messages.
//	MX2  Channels are isolated: writes, messages, wakeups, Disconnect and Close of one channel do
//	     not reach another, or a later opening of the same one.
//	MX3  Traffic of other channels advances a channel's Liveness only while it delays a probe,
//	     and so may be delaying the channel's own traffic.
//	MX4  A malformed message drops the physical link and has no other effect.
package mux
