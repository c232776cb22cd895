// Package statemachine defines the interface between the replication engine (package shards) and
// the application that it replicates (Schneider, Implementing Fault-Tolerant Services Using the
// State Machine Approach, 1990).
//
// A machine keeps all of its state in the index. In return the engine provides total order,
// deduplication, historical reads, recovery, state transfer and garbage collection. The state is
// divided into subgroups. Subgroup 0, the root, holds the retention state, and its operations carry
// no data. Operations of the other subgroups may carry data, which stays in the log.
//
// Invariants
//
//	SM1  Apply is deterministic: its writes and its result depend only on its arguments.
//	SM2  Data that References has stopped reporting is never referred to again.
package statemachine
