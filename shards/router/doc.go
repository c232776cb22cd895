// Package router lets a node or a client use subgroups wherever they are replicated. It finds the
// group that owns a subgroup, retries exactly once across failures and moves, and keeps the
// caller's operations in causal order across groups.
//
//	Submit, Sync --> lane ----+                   +-- local replica
//	                          +--> conn --> session
//	ReadLatest, ReadAt -------+   (per group)     +-- replica of a gateway, over the network
//
// A conn is the router's link to one group. It has a session at one replica: the local one if that
// is serving, and otherwise any member, the gateway. When the session ends, the conn opens another
// and repeats its unanswered requests. A local session takes the same requests without encoding them, and
// readers use its replica directly. The root group owns no subgroup, so the router has no conn to it.
//
// # Order
//
// A lane sends its operations to one group at a time. Before it switches, it waits until what it
// has written or read in other groups is durable there. A crash can therefore lose the tail of any
// set of groups, and what remains is still closed under causality. Every request carries the
// router's hybrid logical clock (Kulkarni et al., Logical Physical Clocks, 2014), so an effect has a
// later timestamp than its cause, and reading all groups at one timestamp gives a consistent cut.
//
// The price is that a lane stalls if a group goes down before it has confirmed those. Two rules make
// that rare: a read of a data shard whose changes are all durable does not count, nor does an operation
// with SubmitOptions.Optional.
//
// A lane also keeps only one group busy. Callers that write to several at once use
// SubmitOptions.Parallel, which keeps the same order by returning only when the operation is durable.
//
// A router that finds that a group has lost something that it wrote or read is fenced: it stops,
// as if its process had crashed with the group.
//
// # Fences
//
// Fence stops a mount in every group, but does not wait long for one that is down. It then raises a
// counter (group.SkipCounter) in the registry and in the group of subgroup 0. Responses carry a group's
// count, so whoever takes a lock of the fenced mount learns of it. That router ends its sessions with
// groups that have a lower count, and a gateway gives a group the fences that it lacks before it opens
// a new one.
//
// # Caching
//
// A non-member caches rows. The gateway remembers which keys the session has read, and each response
// carries the changes to those keys since the last one. ReadLatest is one round trip, after which the
// cache is current. The changes of the router's own operations bring the new rows along, and Prefetch gets many
// rows or whole directories at once. A caller who knows that no other router has changed some rows since a Mark,
// because it has a lease, can read them from Applied without any round trip (current.go).
//
// # Programs
//
// Programs that share the node with a mount have a lane of their own, so that the mount never
// waits behind their operations or for their groups. They read through handlers (Visit, Ask), and
// call each other directly (CallNode). A call carries the clock and the dependencies of that lane
// both ways.
//
// # Moving subgroups
//
// Move copies a subgroup with its history to another group while it is in use, repeats that for the
// keys that changed meanwhile, and seals the source only for the last round. The caller then
// decides the outcome: Activate passes the subgroup to the destination, and Unseal gives it back.
// Data that several subgroups share is copied once, and not at all if the destination has it (borrow.go).
//
// # Concurrency
//
// The package starts goroutines only through Config.Go and blocks only after Config.Await, so a
// simulator can run it deterministically. Router.mu and session.mu are never held across a call into
// an engine or a callback, except those that must not block: Config.Send, Config.Dial and the
// observer's Applied.
//
// # Invariants
//
// An optional operation takes effect at most once, and does not count as written.
//
//	RT1  An operation takes effect exactly once, and those of one lane in submission order.
//	RT2  An operation is sent only when all that its lane has written or read in other groups is
//	     durable, and gets a later timestamp.
//	RT3  ReadLatest is linearizable, across failovers and moves.
//	RT4  Before ReadLatest returns, the observer has heard of every change that it shows to a key
//	     that was read earlier.
//	RT5  Sync succeeds only if all that the router has written or read is durable. If some of it was
//	     lost, the router is fenced.
//	RT6  A move preserves the result of every read at a retained timestamp.
//	RT7  A malformed or unauthorized request changes nothing, and a peer's requests take bounded
//	     memory.
//	RT8  If HasReadSince and IsSettled hold, Applied is linearizable for the rows that only the
//	     foreground lane has changed since the mark.
//	RT9  CallNode runs the handler at most once. It ends when the link does, and so does the context
//	     of the handler.
//	RT10 Once a router has a response from the owner of subgroup 0 that follows a Fence, no operation
//	     of the fenced mount takes effect in a subgroup after one of that router's later operations or
//	     current reads there.
//	RT11 A session opens only if the group still has the latest landmark that this node or client has seen of
//	     it, or the operator has given that up. Otherwise the router stops with errs.RolledBack.
package router
