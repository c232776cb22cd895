// Package fsmachine presents the filesystem to the replication engine as one state machine. It
// routes subgroup 0 to package namespace and the data shards to package objects, and applies
// history budgets to garbage collection.
//
// Invariants
//
//	FM1  No operation revokes a lock of a member of the view in which it is delivered. A node
//	     therefore learns of a revocation before it sends anything again (G14 of shards).
package fsmachine
