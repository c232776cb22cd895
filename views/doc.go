// Package views implements group membership: it decides which nodes are members, and where one view
// ends and the next begins. It is a pure state machine. The caller feeds it events (link changes,
// messages, completed local work, clock ticks) and executes the returned effects in order.
//
// A view consists of its members, each with an incarnation number, and the configuration: the list
// of all nodes of the cluster. While a view is active, messages flow through its rings and SST
// rows. When a link fails or a member reports that it has stopped, every member that learns of this
// wedges: it stops sending and receiving in that view. The nodes that can still reach each other
// then agree on the end of the view and on its successor. This requires a quorum, a majority of the
// last view's configuration. The other nodes stay wedged, so views form a single sequence.
//
// # View change
//
// The leader is chosen from a fully connected set of nodes: it has the lowest ID among those that
// have installed the latest view.
//
//	participant                             leader
//	broadcast State on every change    ->
//	                                   <-   Prepare{ballot}
//	persist the promise                ->   Promise{installed view, rings, accepted, log}
//	                                   <-   Propose{next view, trim}, once all have promised
//	persist the proposal               ->   Accepted
//	                                   <-   Decided{sources}, once all have accepted
//	deliver up to the trim, or fetch
//	missing records; sync              ->   Ready{end of log, its hash, end of data}
//	                                   <-   Commit, once all logs have the same end and hash
//	persist and install the view       ->   Installed, to every member
//
// Prepare through Accepted is Paxos (Lamport, The Part-Time Parliament), with one instance per view
// number and the previous view's configuration as acceptors. Every later leader adopts a proposal
// that may have been decided, including its trim. Any link or node failure aborts the ballot, and
// the leader of the remaining nodes starts a higher one.
//
// A survivor is a member that still holds the rings of the last view. The trim gives, for each
// sender, the number of slots to deliver: the minimum that any survivor received. A
// message that was delivered anywhere had been received by all members, so it is within the trim. The
// trim also lists the slots with messages that some member may lack. A survivor that has not contributed
// to the trim needs that list to pass the nulls that it has missed (M16 of package multicast). A
// restarted member has only its log and fetches the rest from its peers. If there is no survivor, the
// longest log wins.
//
// # Joining
//
// A node outside the active view catches up from a member (CatchUp) and announces when it is done.
// The member of rank 0 then ends the view to admit it, so that only the most recent records are
// fetched during the view change. The joining node needs links to all members, but its
// configuration may be stale; it learns the current one from its peers' State messages
// (ConfigChanged). A running node that temporarily cannot do its work evicts itself and later
// rejoins in the same way (SetEvicted). Any member can have a slow one left out of the next view
// (Exclude).
//
// # Data
//
// Every member stores all data. A node that catches up may log a record before it has the record's
// data, for example because its disk is full. A view can end only at a version up to which some
// participant has the data, and a node becomes a member only once it has fetched all of it. The
// package moves no data itself; the caller does the fetching.
//
// # Invariants
//
//	V1  View numbers increase, and each number identifies one view. A view is installed only after a
//	    quorum of the previous configuration has accepted it, and a member installs it only once its
//	    log is complete.
//	V2  A wedged member stays wedged until the next view. Suspicion is never withdrawn.
//	V3  All survivors deliver up to the same trim, which is part of the decided proposal.
//	V4  A node rejects ballots below the one that it promised. Starting a new attempt aborts its
//	    participation in the current ballot.
//	V5  No message of view k+1 is delivered until every member's log ends where view k ended, with
//	    the same running hash, and every member has installed view k+1.
//	V6  The members of a view are a quorum of its configuration. Any quorum that decides its
//	    successor therefore includes a member with every record that all members persisted.
//	V7  At least one participant of a ballot knows the previous decision, even though new nodes and
//	    nodes that lost their disks also vote.
//	V8  A member installs a view only when it has the data of every record in its log, unless no node
//	    can supply that data.
//	V9  The first view requires all configured nodes, because a quorum of nodes with empty disks may
//	    have lost their state rather than be new.
//	V10 So does the first view after a forced recovery. The remaining nodes were no quorum before, so a
//	    quorum of them need not include the one with the latest log.
package views
