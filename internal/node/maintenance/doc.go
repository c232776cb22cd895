// Package maintenance contains a node's periodic tasks and the control commands that configure
// them.
//
// Retention, Budgets and Quotas change replicated state. They run on every node, but only the
// leader proposes operations, and a new leader resumes from that state. GC is local: each node
// reclaims its own disk space.
//
// # Invariants
//
//	MT1  More than an hour of history expires at once only after the wall clock has been steady for
//	     five minutes.
package maintenance
