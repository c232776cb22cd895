// Package fsmachine presents the filesystem to the replication engine as one state machine. It
// routes subgroup 0 to package namespace and the data shards to packages contents and streams, and
// applies history budgets to garbage collection.
//
// Invariants
//
//	FM1  No operation revokes a lock of a member of the view in which it is delivered. A node
//	     therefore learns of a revocation before it sends anything again (G14 of shards).
//	FM2  Streams are no part of the filesystem's history: their operations cost no budget and reach
//	     no mount, and what they have trimmed is garbage whatever is retained.
//	FM3  After a Rewind or a Revive, a file in history has the contents that it had then, or is lost.
//	     The namespace has a gap wherever it may lack changes.
package fsmachine
