// Package group lets several replication engines (package shards) share one application.
//
// A group is a set of replicas with one log, like a Raft group. The application's state is divided
// into subgroups, and each subgroup is owned by one group at a time. In the filesystem, subgroup 0
// is the namespace, and the other subgroups are data shards. A router (package router) sends each
// operation to a member of the owning group, its gateway. Machine wraps the application's state
// machine with the replicated state that routers need: which subgroups the group owns, and which
// operations it has already applied.
//
// # Ownership
//
// At first the group First owns all subgroups. A move takes a subgroup from a source group to a
// destination group, through these states:
//
//	source       Owned ---------- Seal --> Sealed ------------------------------- Discard --> Absent
//	destination  Absent -- Begin --> Incoming (Import...) -- Complete --> Received -- Activate --> Owned
//
// The source goes on serving while the destination imports the rows, and is sealed only for the
// last changes. Between Complete and Activate, the mover records the new owner in the registry.
// Until then the destination has served nothing. So if the destination fails, the mover can revert
// the move without asking the destination: Unseal makes the source the owner again, and Discard
// later clears the destination. Once the registry names the destination, a move is reverted only if
// the destination's copy is lost. The source may then lack writes that the destination has accepted.
//
// A mover may crash, and another member then starts a new attempt while steps of the old mover are
// still on their way. So each step names its move, is safe to repeat, and fails once the group has
// seen a later move. The steps that build the destination's copy also name their attempt, and
// cannot change the copy of a later attempt.
//
// # Order across a move
//
// Suppose that a router sends operation A for subgroup 1 and then, without waiting, operation B for
// subgroup 2. The group has just sealed subgroup 1, and rejects A. If the group applied B, then B
// would take effect before A. So a group counts its seals, each operation names the count that its
// router knows, and the group rejects an operation with any other count with errs.Moved. After a
// seal, the group thus rejects all operations that are in flight, and the router sends them again
// in order.
//
// # Duplicates
//
// If a gateway fails, the router cannot know whether its operation was applied, and sends the
// operation again through another gateway. An append must not take effect twice, and a repeated
// mkdir must not fail with EEXIST. So each operation travels in an Envelope with a counter. For
// each lane, an ordered sequence of one router's operations, the group remembers the latest counter
// and the results that the router has not received yet. These are the client sessions of Raft
// (Ongaro, Consensus: Bridging Theory and Practice, 2014, section 6.3).
//
// # Conditions
//
// A mount sends the writes to a file without waiting for their results. Suppose that a full disk
// refuses the first write, and has space again for the second. The file would then have a hole
// that no program has made. The mount cannot withdraw the second write, because that write is on its
// way already. So an envelope can name earlier operations of its lane (Envelope.After), and the group
// cancels the operation unless all of those have succeeded.
//
// # Fences
//
// When the cluster takes a lock away from a mount that hangs, writes of that mount may still be on
// their way. Those writes must not land on top of the new holder's writes. A Fence makes a group
// reject all further operations of that incarnation of the mount.
//
// # Rewinds
//
// If all current replicas of a group are lost, the operator can let an outdated replica continue.
// The group then goes back in time while the other groups do not. Replica.Rewind reconciles the two
// (rewind.go).
//
// # Formats
//
// The rules of the application change from one data format to the next, so all replicas must switch
// at the same operation, and a replay must switch there again. Each envelope therefore names the
// format that is active in the cluster, and the group stores the highest format that it has seen.
// The operation that first names a new format is the first to be applied by the new rules.
//
// A separate operation could announce the format, but would have to reach every group before any
// mount uses the format, including groups that are down or do not exist yet. With the format in the
// envelope, no operation can overtake the announcement.
//
// # Registry
//
// The root group owns no subgroup. It holds the registry, a small key-value store with
// compare-and-set (Put), for the layout of the cluster, its tokens and its clients.
//
// # Encoding
//
// The operations of this package begin with the byte 0xff, which the application must not use. The
// package's state is in the index subgroup 0xffff. An unversioned row has only its current value,
// and a versioned row also has its history. Only the last row below is versioned:
//
//	'e'                    number of seals
//	'f' node(4)            highest fenced mount incarnation
//	'n'                    identifies the loss of the last Rewind of subgroup 0
//	'o' node(4) lane(1)    incarnation, counter, list of results
//	'p' sub(2) LSN(8)      during a move: where the data of a record of the source is here
//	'r' key                registry entry: revision, value
//	's' sub(2)             state, move ID, attempt, number of the next Import
//	'v'                    the format, unless it is the first
//	'w'                    timestamp of the last Rewind of an owned subgroup
//	'x'                    has a version for each operation that was skipped
//
// # Invariants
//
//	GR1   An operation in an envelope takes effect at most once. A repetition yields the first
//	      result.
//	GR2   An operation takes effect only if the group owns the operation's subgroup, and has the
//	      seal count that the envelope names.
//	GR3   After a Fence, no operation of that incarnation of the mount, or of an earlier
//	      incarnation, takes effect.
//	GR4   A subgroup is activated only with all imports of one attempt, each applied once, in
//	      order.
//	GR5   ValidateOp refuses a malformed operation, and an operation that its format does not have.
//	GR6   The log also has operations that the application never saw: repetitions, operations that
//	      were rejected for a move or canceled, and operations of a fenced mount. Skipped is true
//	      for exactly those operations. A reader of the log, such as the change feed, must leave
//	      them out, and also the refusals and this package's own operations, which Unwrap recognizes.
//	GR7   An operation reads another subgroup only if the group owns that subgroup, and reads
//	      history only if no replica can have collected that history. Otherwise the replicas could
//	      compute different results.
//	GR8   After Replica.Rewind, the group owns the subgroups that the cluster expects it to own,
//	      and the application has heard of each subgroup that may have lost changes.
//	GR9   A client is charged for all that its operations store beyond the rows that the
//	      application accounts for, and the charges of all clients are bounded (overhead.go).
//	GR10  An operation is applied by the rules of the highest format that it or an earlier operation
//	      of the log names. The format of a subgroup does not decrease when the subgroup moves.
//	GR11  An operation takes effect only if each operation that its Envelope.After names has
//	      succeeded. Otherwise its result is errs.Canceled.
package group
