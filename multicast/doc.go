// Package multicast implements atomic multicast within one view. Any member may send. All members
// deliver the same messages in the same order, and deliver a message only once it is stable, that
// is, received by all. The protocol is the ring multicast of Derecho (Jha et al., TOCS 2019) with
// the batching of Spindle (2021).
//
// A Group is one total order among the members of a view. Each member owns a ring buffer, which is
// mirrored at every peer. A message is a record (package record) that the sender builds in place in
// its ring and copies verbatim to the mirrors, from which the peers deliver it. Members publish
// their progress in the shared state table (package sst):
//
//	sender, rank 0   |m0|m1|..|m2|           Tail (bytes), Sent = 4 (slots), slot 2 is a null
//	slots            0  1  2  3
//	order            (0,r0) (0,r1) (0,r2) (1,r0) (1,r1) (1,r2) (2,r0) ...   round robin
//
// A member's rank is its index among the n members of the view. Slot k of rank r has the
// position k*n + r, and messages are delivered in position order. An idle member skips its slots by
// advancing Sent without writing records. A skipped slot is a null. It needs no ring space and no
// extra push, because it travels in the row that acknowledges the message that caused it.
//
// # The null rule
//
// When member r sees Sent = c > 0 at member s, it raises its own Sent to at least c if r < s, or
// c-1 if r > s. This covers exactly the slots of r that precede slot c-1 of s, the last one that s
// used. The rule has two consequences:
//
//  1. Once all members have seen that slot, every earlier position is known to be a message or a
//     null. The message then waits only for acknowledgements, so idle members never block a sender.
//  2. The rule never goes past the highest position used by a message. A null caused by slot c-1 of
//     s precedes that slot, so applying the rule to the null demands nothing new. Nulls therefore
//     do not cascade, and an idle group stays idle.
//
// # Nulls need no acknowledgement
//
// If one member sees a position as a null, no member will ever see a message there: the owner's
// Sent has passed it without a record, Sent never decreases, and a receiver rejects a record in a
// slot that it has already counted. A message's version and timestamp depend only on earlier
// messages, not on nulls. The delivered sequence is thus just the messages in position order, and a
// member need only know locally that each position that it skips is a null.
//
// A trim treats every slot at or past it as a null. A message that was delivered anywhere was
// received by all members, so it and all earlier deliveries are below the trim. A slot past the
// trim that some member had already skipped really was a null, and the survivors classify the slots
// below it from identical records. Any member's deliveries are therefore a prefix of the
// survivors'. A member that has not contributed to the trim may lack slots below it, and learns from
// PendingSlots which of those are nulls.
//
// # Timestamps
//
// The sender stamps a record with its clock when it publishes it, from the physical time of that
// moment or of Reservation.At. Delivery assigns the final timestamp, max(stamp, previous timestamp
// + 1), and advances the local clock to it. A member's Frontier is its promise that messages past
// Sent will have later stamps. Its undelivered messages are either already in its ring, with
// ascending stamps, or past Sent and so after its Frontier. None of them can be at or before
// min(Frontier, first undelivered stamp - 1). The minimum of this over all members is the local
// time frontier.
//
// # Delayed acknowledgement and delivery
//
// If three members acknowledge to each other, a message costs six pushes including its own, but few
// of them are urgent. A member needs prompt delivery only if it sent the message or a possibly
// later one, was asked to persist it, or has a waiting reader (WantDelivered). Only those members
// get immediate acknowledgements (delayed_ack.go). The others see from the sender's next push that
// it has delivered the message, which implies that the message is stable:
//
//	A    -- message 1 -->               B, C
//	B, C -- received 1 -->              A      A delivers 1
//	A    -- message 2, delivered 1 -->  B, C   B and C may deliver 1, in a later batch
//
// With a single sender, a message thus costs one push to each peer and one back, and the peers
// deliver in batches, which is much cheaper. The delay ends when the backlog grows large or after
// MaxDeliveryDelay. Infrequent messages are not delayed.
//
// # Relaying large messages
//
// If a sender writes a large message to every peer, its link becomes the bottleneck. It can
// instead split the data into one share per peer. It writes the record metadata to all peers and
// each share to one peer, which forwards it to the same offset in the other peers' mirrors of
// the sender's ring (relay.go):
//
//	sender -- metadata, share 1 --> member 1 -- share 1 --> members 2 and 3
//	       -- metadata, share 2 --> member 2 -- share 2 --> members 1 and 3
//	       -- metadata, share 3 --> member 3 -- share 3 --> members 1 and 2
//
// The sender decides whether to relay (relay_selector.go) and records this in the header. Route
// derives the shares from the view and the message.
//
// Writes are ordered only within a link, so a counter received on one link says nothing about bytes
// sent on another. With RDMA, a write can become visible before an earlier one that took a
// different path. Each relay therefore counts its shares in its own Forwarded column, which follows
// the bytes on the same link. A member examines a message once Sent covers its own share and each
// relay's Forwarded covers that relay's share. It counts the message as received only if the data
// then matches the checksums in the metadata. Received stops at the first incomplete message.
//
// If a relay fails or wedges midway, some members lack its share and never count the message, so it
// falls past the trim. It was not stable, so no member delivered it, and the sender resends it in
// the next view. Fragments may remain in the survivors' rings, but delivery ignores them
// (queue.complete) and the next view has its own rings.
//
// If a relay is slow, the sender does not retransmit its share. The two copies would race, and the
// loser could land on another message after the ring has wrapped. A message keeps its route, and
// later messages are sent directly. A relay that forwards nothing does not acknowledge either, so
// it blocks the group regardless until failure detection removes it.
//
// A sender reuses ring space only after all members have delivered the message in it (M1), by which
// time all forwarded writes have landed. For the same reason, a relay can send its share directly
// from the ring without a copy (fabric.Source). Only data is relayed, because delivery modifies the
// metadata.
//
// # Usage
//
// One goroutine owns and steps the Group, while any number use its Outbox. The package has no
// locks: the caller provides a mutex for the Outbox, called the outbox lock. One iteration of the
// event loop is:
//
//  1. Call Collect with the outbox lock held. If it returns true, wake senders that wait for ring
//     space.
//  2. Call Table.Snapshot, then Step. On a *MemberError or *sst.RowError, suspect
//     that member.
//  3. Use Arrived and Published for work that must precede the acknowledgement or announcement of a
//     message.
//  4. For each peer, write the ranges from WritesFor once, to the same offset of the
//     same ring. Then push the row on the same link if the table is DirtyFor that peer.
//  5. Log and apply Effects.Deliveries in order, then call Logged. The records point into the rings
//     and are valid until then.
//  6. If NeedsSync, sync the log and then call SetPersisted. If Effects.More, step again
//     immediately. If HasDeferredWork, step again after MaxDeliveryDelay.
//
// Minor updates do not trigger a push: received nulls, logged messages that free little ring space,
// and persistence that the peer did not request. They piggyback on the next push, at the latest
// with the next heartbeat.
//
// To end a view, Wedge every group, set the table's Wedged column and push. Agree on the minimum of
// Received over the surviving members, which must all be wedged, and on the PendingSlots of one of
// them. Call Trim, log and apply its result, and call Logged. Resend the result of Unsent in the next
// view. That view's Config.After must be the same at all members, and at least the last delivered
// timestamp and every survivor's Frontier.
//
// # Invariants
//
//	M1   Ring space is reused only after every member has delivered and logged the message in it.
//	M2   Every member delivers messages in position order.
//	M3   A message is delivered only if all members have received it and all earlier positions are
//	     known, or if a peer reports having delivered it. After a wedge, it is delivered only if the
//	     trim includes it.
//	M4   A wedged group does not publish, receive, acknowledge or promise.
//	M5   Each member fills its slots, with messages or nulls, up to the highest position in use.
//	M6   Nothing waits for a null to be acknowledged, persisted or timestamped.
//	M7   Timestamps increase strictly in delivery order and are the same at every member.
//	M8   A member sends no stamp at or before its Frontier, and delivers no message at or before a
//	     value that TimeFrontier has returned.
//	M9   A member's messages are published, and so delivered, in reservation order.
//	M10  Sequence numbers count the view's delivered messages from 1, without gaps.
//	M11  Peer input is validated before use and never causes a panic. Invalid input is reported as
//	     an error of that member, and nothing more is accepted from it.
//	M12  After a trim, all survivors have delivered the same sequence, and every member's deliveries
//	     are a prefix of it.
//	M13  A relayed message is received once each share is confirmed on the link that carried it and
//	     the data matches the checksums in the metadata. Each share is written to a member once.
//	M14  A message in the local ring is not modified until every member has received it, because
//	     links read it in place.
//	M15  A stable message is delivered immediately where a caller may be waiting for it, and
//	     everywhere within a few times MaxDeliveryDelay even if nothing more is sent.
//	M16  Any member that delivers a trim delivers every message that any member had delivered before
//	     the wedge, even if it has not contributed to the trim.
//	M17  A sender holds its messages back rather than make the PendingSlots of any member exceed
//	     MaxPendingRanges. So those are exact, which M16 needs. A sender of a release before 0.3.0 does not.
package multicast
