// Package router lets a node or a client use subgroups wherever they are replicated. A router finds
// the group that owns a subgroup, makes each operation take effect exactly once across failures and
// moves, and keeps the caller's operations in causal order across groups.
//
// # Terms
//
// A group is a set of replicas with one log, like a Raft group. Each replica is run by an engine
// (package shards), which applies the log's operations to an index of versioned key-value rows. The
// rows are divided into subgroups, and one group at a time owns each subgroup. In the filesystem,
// subgroup 0 is the namespace, and the other subgroups are data shards. The root group owns no
// subgroup. It holds the registry, from which the router's owner learns the Routes.
//
// A node is a machine with replicas, and is trusted. A client has no replicas, and a Guard checks
// its requests. Each start of a node or a client is a new incarnation, with a new router. The main
// user of a router is the FUSE mount.
//
// An operation has a version, which is its position in its group's log, and a timestamp, which is
// comparable across groups. A version begins with the number of a view, which is like a Raft term.
// Unlike in Raft, an operation completes, and is visible to readers, once all members have received
// it in memory. The operation is durable only later, when all members have synced their logs. A
// crash can thus undo an operation whose result a caller has seen. Most rules of this package
// follow from that fact.
//
// # Structure
//
//	Submit, Sync --> lane ----+                     +-- local replica
//	                          +--> conn --> session
//	ReadLatest, ReadAt -------+   (per group)       +-- replica of a gateway, over the network
//
// A lane is an ordered sequence of operations. A conn is the router's link to one group. The conn
// has a session at one replica: at the local replica if that is serving, and otherwise at any
// member, which is then called the gateway. When the session ends, the conn opens another session
// and repeats its unanswered requests. The group recognizes a repeated operation by the lane's
// counter (see package group). A local session takes the same requests without encoding them, and
// readers use the local replica directly.
//
// Package gateway serves the sessions, and package wire has their messages. Package move takes a
// subgroup to another group.
//
// A router has several lanes, so that unrelated work does not wait in one queue. The foreground
// lane carries the changes of the mount's programs. All that ReadLatest and Prefetch return counts
// as read by the foreground lane.
//
// # Order
//
// Suppose that a program writes a file, whose shard is in group A, and then renames the file in
// group B. If a crash of A undid the write while B kept the rename, the new name would lack its
// contents. The same can happen if the program has only read another mount's write in A. So a lane
// sends its operations to one group at a time. Before the lane sends to a group, it waits until its
// dependencies are durable: the versions that it has written or read in the other groups. A crash
// can then cut off the logs of any set of groups, and never keeps an effect without its cause.
//
// Every request also carries the router's hybrid logical clock (Kulkarni et al., Logical Physical
// Clocks, 2014). So the rename gets a later timestamp than the write even if B's clock is behind,
// and reading all groups at one timestamp gives a consistent cut.
//
// The price is that a lane stalls if a group goes down before it has confirmed that a dependency is
// durable. Two rules make such stalls rare. A remote read of a data shard is no dependency if all
// changes of that shard are durable. Nor is an operation with SubmitOptions.Optional.
//
// A lane also keeps only one group busy. Data that nobody can see yet needs no order, so a caller
// can write such data to several groups at once through the side lanes (Router.SideLane).
//
// # Losses
//
// If A does lose the write, the router must never send the rename. So the router fences itself: it
// stops for good, as if its process had crashed with the group. Each new session looks for three
// kinds of loss:
//
//   - A crash has undone a version that the router had seen, and that was not durable yet (RT5).
//   - The group was rewound: all its current replicas were lost, and the operator has let an
//     outdated replica continue. Even durable versions may be gone (ErrRewound).
//   - The group was rolled back without knowing it, for example because its machines were restored
//     from disk snapshots. To notice a rollback, the router remembers a landmark of each group: a
//     recent operation that all members have persisted (RT11).
//
// # Fences
//
// A mount can also be fenced from outside. Before the cluster takes a lock away from a mount that
// hangs, Fence makes every group reject that mount's operations. Otherwise a delayed write of the
// old holder could land on top of the new holder's writes.
//
// The lock should not wait for a group that is down, so Fence skips such a group after a second.
// Fence then raises a counter (group.SkipCounter) in the registry and in the owner of subgroup 0.
// Every response carries its group's count, so the router of the lock's next holder learns the new
// count. That router ends its sessions with the groups that have a lower count. Before a gateway
// opens a new session, it gives its group the missing fences. The skipped group thus has the fence
// before the new holder uses that group (RT10).
//
// A forced recovery can turn the registry's counter back. A router that knows a higher count could then open
// no session, because no gateway would find the count to give to its group. So the nodes copy the counts of
// their groups back into the registry, and a gateway stops a client whose count is still higher.
//
// # Formats
//
// The active data format travels like the clock. Every request and every response names the format that
// its sender knows to be active, and the gateway puts the higher format into the envelope (GR10 in package
// group). So once a router uses a new kind of operation, every group that gets the operation has the rules
// for it.
//
// # Caching
//
// A router caches the rows that it reads from a gateway. The gateway tracks which keys the session
// has read, and each response carries the changes to those keys since the previous response.
// ReadLatest is thus one round trip, after which the cache is current. The router passes the
// changes on to its observer (SetObserver), so that the mount can invalidate its own caches and the
// kernel's. A new session tracks no keys, so it invalidates all that was cached from its group.
//
// Most changes bring the new rows along, and Prefetch gets many rows or whole directories at once.
// ReadLatestWith gets one row in the round trip of ReadLatest. A caller may also know that no other
// router has changed some rows since a Mark, because the caller has a lease on their directory. Such
// a caller can read the rows from Applied without any round trip (current.go).
//
// Fetch also runs a query with each row, and so reads many small files in one request. The router
// caches only the rows. The caller keeps the data, and can tell from the row whether the data is
// still current.
//
// While the gateway is busy with large queries, as during read-ahead, further large queries go to the
// group's other replicas, the helpers (spread.go). Nothing but the result of a query comes from a helper.
//
// # Programs
//
// Programs that use replicated objects share the router with the mount. They have a lane of their
// own, so that the mount never waits behind their operations or for their groups. They read through
// handlers (Visit, Ask), and call each other directly (CallNode). One program may tell another what
// it has read, so a call and its reply carry the sender's clock and the dependencies of the
// programs' lane.
//
// # Concurrency
//
// The package starts goroutines and blocks only through Config.Scheduler, so a simulator can run it
// deterministically. Router.mu is never held across a call into an engine or a
// callback, except for calls that must not block, such as Config.Send, Config.Dial and the
// observer's Applied.
//
// # Invariants
//
// An optional operation takes effect at most once, and does not count as written. Packages
// gateway and move have the missing numbers.
//
//	RT1   An operation takes effect exactly once. The operations of one lane take effect in the
//	      order of their submission.
//	RT2   An operation is sent only when all that its lane has written or read in other groups is
//	      durable. The operation gets a later timestamp than those dependencies.
//	RT3   ReadLatest is linearizable, across failovers and moves.
//	RT4   If the result of ReadLatest shows a change to a key that the router has read before, the
//	      observer has heard of the change before ReadLatest returns.
//	RT5   Sync succeeds only if all that the foreground lane has written or read is durable. If a
//	      group has lost an operation that any lane has written or read, the router is fenced.
//	RT8   If HasReadSince and IsSettled hold, Applied is linearizable for the rows that only the
//	      foreground lane has changed since the mark.
//	RT9   CallNode runs the handler at most once. If the link breaks, CallNode returns and the
//	      handler's context ends.
//	RT10  Suppose that Fence has returned, and the owner of subgroup 0 then answers a router. Once
//	      that router goes on to change a subgroup or to read its current state, no operation of
//	      the fenced mount takes effect in that subgroup any more.
//	RT11  A session opens only if the group still has the latest landmark that this node or client
//	      has seen of the group, or if the operator has accepted the loss. Otherwise the router
//	      stops with errs.RolledBack.
//	RT15  The result of a query is one that the gateway could have given during the call, whichever
//	      replica has served the query. The result of QueryImmutable may come from any state of any replica.
//	RT16  An operation takes effect only if all calls in its SubmitOptions.After have succeeded. From
//	      dataformat.Conditions on, the lane need not wait for their results, because the group checks them.
//	RT17  An amended operation keeps its place in the lane's order.
//	RT18  A node sends no operation under an incarnation that the root group's log lacks. So its successor
//	      cannot choose that incarnation again, even without the node's data directory.
package router
