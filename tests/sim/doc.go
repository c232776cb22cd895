// Package sim is a deterministic simulator for dfs clusters. It runs the real cores, engine, state
// machines, log and index of 1 to 7 nodes on one goroutine, with a simulated network, simulated
// disks and virtual time. A seed determines the workload, all message timing and all faults, so a
// failure can be replayed event for event.
//
// A run consists of:
//
//   - Clients: random operations, current and historical reads, and syncs on every node.
//   - Faults: slow, stalled, broken and flapping links; one-way and two-way partitions, shorter and
//     longer than the failure detection timeout; paused and killed processes; power failures of one
//     or all nodes; slow, hung, failing and full disks; clock skew; demotions.
//   - Membership changes: nodes join, leave and are replaced, under all other faults. A disk is
//     lost only while all data is fully replicated.
//   - Bit rot: bits flip in the data or metadata of records that have another replica.
//   - Fault points (points.go): at each message, durable write and other stage of a view change,
//     the node or its peer may crash in mid-step, pause or be isolated. The test prints their
//     coverage.
//   - Checkers: they observe the network, the disks and the clients' results, but not the engine's
//     internal state, and enforce the invariants below.
//
// After a period of faults, everything is healed and the cluster must converge: every node serves,
// every call completes, the replicas are equal, and historical reads repeat their earlier results.
//
//	go test ./tests/sim -run TestSim -args -seeds=500
//	go test ./tests/sim -run TestSim -args -seeds=5000 -with=nodes,rot
//	DFS_SEED=7 go test ./tests/sim -run TestSim -args -trace
//
// Seeds that found bugs are regression tests; testdata/seeds describes each bug.
//
// The simulator does not cover the engine's goroutines and locks (unit tests and the race detector
// do), the kernel and FUSE, corruption on the wire, or Pebble. index.Mem replaces Pebble and models
// what it can lose in a crash.
//
// Invariants
//
//	W1   Agreement: all replicas append the same operations in the same order, with the same
//	     strictly increasing versions and timestamps.
//	W2   The operations of one incarnation are delivered in submission order, without duplicates or
//	     gaps.
//	W3   One primary view: each view ID denotes one view, whose members are a quorum. Once a view
//	     has delivered an operation or served a current read, no node serves a current read in an
//	     earlier view (read leases). An active view delivers an operation only after every member
//	     has acknowledged it.
//	W4   Durability: an operation delivered in an open view is lost only if the view's witnesses are
//	     not a quorum, or if no witness took part in the last ballot on the view's end. A witness
//	     was a member in its current incarnation. Log truncation removes only such operations. Operations
//	     that a completed Sync covers, or that precede a view that delivered anything, are never lost.
//	W5   SST words never decrease, and Persisted never exceeds what is on the replica's disk.
//	W6   Replica states and call results match a model that applies the total order.
//	W7   A current read sees every operation that completed, or was seen by a read on any node,
//	     before it started. This also holds after a partition or a pause.
//	W8   A read at timestamp T returns the state of the total order at T, as long as T is retained.
//	     Once T has been read, no operation gets a timestamp at or before T. The snapshot of a directory
//	     retains T for its tree.
//	W9   Liveness: after healing, the cluster serves within seconds and every call on a running node
//	     completes. An idle cluster responds without waiting for a timer, unless a read needs a repair.
//	W10  The same seed gives the same run.
//	W11  After healing, each node has all data and reads it as submitted. Corrupt data is never
//	     served, and is repaired if another node has it. No read fails because nodes are down.
//	W12  A cached read result whose lease has neither expired nor been invalidated is never older
//	     than a state observed on any node.
//	W13  A finished view leaves no registered memory, and each pair of nodes has one connection.
//	W14  An idle cluster is nearly silent: a node steps only to send and receive heartbeats.
//	W15  A returning node rejoins promptly, whatever the write load.
//	W16  A member that stays far slower than its peers is named on every node and demoted, after
//	     which it delays no other node. It returns once it keeps up, and not before. No other
//	     member is demoted, nor any in a uniformly slow cluster or for a transient delay.
package sim
