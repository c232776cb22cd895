// Package arbiter decides what a node does with its replica of a group: when to create, start,
// rebuild and delete it, and how the group survives the loss of its own quorum. It is a pure state
// machine. The caller reads the registry, observes the engine, and executes the returned actions.
//
// A group changes its views by its own Paxos, but a view opens only after it is in the group's
// Record in the registry. Every member of that view therefore has every operation that the group
// has persisted. When the group can form no view, one of these members takes it over, as in
// Vertical Paxos (Lamport, Malkhi and Zhou, 2009):
//
//  1. It replaces the record, by compare-and-set, with one of the next epoch that names it alone.
//     Views of the old epoch can no longer open, and the last one cannot proceed without it.
//  2. It ends the last view, and restarts its engine as the only configured node. If the record has
//     a trim, it delivers as much of that as it has received, and otherwise all that it has
//     received. Either includes everything that any member delivered while the view was open.
//  3. It waits until the read leases and timestamp promises of the old epoch have passed, and opens
//     a view. A read lease in such a group needs the echoes of all members, so none outlasts this.
//
// Both the group's Paxos and a takeover can thus end a view, and they would choose different trims.
// Suppose that the link between A and B fails while they send a and b. B and C decide to deliver b
// alone. If they are then cut off from the registry, A takes over and delivers a under the version
// that they gave to b. The registry therefore has the last word: a replica logs a trim only after it
// is in the record. Either B and C register theirs first, and A obeys it, or A's takeover comes first,
// and they log nothing.
//
// Replicas of different epochs have no link. A replica that finds a later epoch in the registry
// drops its view state, keeps its log, and catches up like a new one. The first member of a view
// adds and removes replicas until the configuration is the wanted one (NextNodes).
//
// If the operator declares all members of the registered view lost, the freshest replica that is
// running takes over, although it is out of date. That may be one which an earlier takeover has
// dropped from the configuration (Record.Former): it needs only its log. A replica without a log
// withdraws from the record, so that the planner does not wait for it.
//
// NextDiskAction decides on which disk of the node the replica is. Core runs it there, and knows nothing of
// disks: to the group, a replica whose disk has failed is like one whose node has crashed.
//
// Invariants
//
//	AR1  A view opens only after it is registered, and only views of the record's epoch are
//	     registered, in ascending order.
//	AR2  Only a member of the registered view that still has its log and its view state takes over.
//	     The exceptions are that all of these members have lost their view state, and an operator's
//	     declaration that all of them are lost.
//	AR3  Only the node that took over carries its view state into the new epoch.
//	AR4  A replica founds a group only while no view has ever been registered for it, and registers no first
//	     view if it has a log.
//	AR5  A replica's data is discarded only according to a record that was read after its engine
//	     stopped: to rebuild it if it is not a registered member, and for good if it is neither
//	     wanted nor among Record.Holders, or the group is gone.
//	AR6  The configuration changes by one node at a time, and loses a node only when all wanted
//	     nodes are members.
//	AR7  A view has one trim, which no replica logs before the registry has accepted it. A version
//	     therefore names the same operation in every log.
//	AR8  A replica whose disk does not work or is overfull is replaced only when the group has continued
//	     without it. If the disks of all members go away together, the group waits for one of them.
//	     If the members are lost before the replacement has joined, the group waits for the original.
//	AR9  A member of the registered view whose log lacks the registered landmark neither confirms a view nor
//	     takes over. It has been rolled back, and the other groups have not.
//	AR10 After a forced recovery no replica runs until each survivor has amended the records with the views
//	     that its replicas know (Record.Amend). So no record is older than a log, unless the disk with that
//	     log does not work then. Its later changes are among those that the recovery gives up.
package arbiter
