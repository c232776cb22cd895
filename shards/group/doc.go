// Package group makes one replication engine (package shards) a group among several. It wraps the
// application's state machine with the replicated state that package router needs.
//
// # Ownership
//
// Each subgroup is owned by one group at a time; at first the group First owns all. A move takes a
// subgroup through these states, by operations that are safe to repeat:
//
//	source       Owned ---------- Seal --> Sealed ------------------------------- Discard --> Absent
//	destination  Absent -- Begin --> Incoming (Import...) -- Complete --> Received -- Activate --> Owned
//
// Between Complete and Activate, the caller records the new owner in the registry. Until then the
// destination has served nothing, so the caller may revert the move instead, without asking the
// destination: Unseal makes the source the owner again, and Discard clears the destination.
//
// A group counts its seals. An operation names the count that its sender knows, and
// fails with errs.Moved at any other. So once one of a sender's pipelined operations is rejected,
// all that follow are too, and the sender can resend them in order.
//
// # Duplicates
//
// An operation of the application may reach the group through several members, so it travels in an
// Envelope. The group remembers each sender's latest counter and unacknowledged results, as in the
// client sessions of Raft (Ongaro, Consensus: Bridging Theory and Practice, 2014, section 6.3).
//
// # Registry
//
// The root group holds a small key-value store with compare-and-set (Put), for the layout of the
// cluster, its tokens and its clients. It owns no subgroup.
//
// # Encoding
//
// The operations of this package begin with the byte 0xff, which the application must not use. Its
// state is in index subgroup 0xffff, unversioned except for the last row:
//
//	'e'                    number of seals
//	'f' node(4)            highest fenced mount incarnation
//	'n'                    identifies the loss of the last Rewind of subgroup 0
//	'o' node(4) lane(1)    incarnation, counter, list of results
//	'p' sub(2) LSN(8)      during a move: where the data of a record of the source is here
//	'r' key                registry entry: revision, value
//	's' sub(2)             state, move ID, attempt, number of the next Import
//	'w'                    timestamp of the last Rewind of an owned subgroup
//	'x'                    has a version for each operation that was skipped
//
// # Invariants
//
//	GR1  An operation in an envelope takes effect at most once, and a repetition yields its result.
//	GR2  An operation takes effect only if the group owns its subgroup and has the seal count it names.
//	GR3  After Fence, no operation of that mount incarnation or an earlier one takes effect.
//	GR4  A subgroup is activated only with all imports of one attempt, each applied once, in order.
//	GR5  A malformed operation fails and changes nothing.
//	GR6  Skipped holds for exactly the application's operations that GR1 to GR3 keep from it.
//	GR7  An operation reads another subgroup only if the group owns it, and reads history only if no
//	     replica can have collected it.
//	GR8  After Replica.Rewind, the group owns the subgroups that the cluster expects it to own, and
//	     the application has heard of each that may have lost changes.
//	GR9  A client is charged for all that its operations store beyond the rows that the application
//	     accounts for, and the charges of all clients are bounded (overhead.go).
package group
