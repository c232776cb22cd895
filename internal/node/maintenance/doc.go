// Package maintenance contains a node's periodic tasks and the control commands that configure
// them.
//
// Each replica runs its own tasks (Tasks.Attach). Retention, budgets and quotas change replicated
// state, so they act only on the leader of the group that owns the namespace, and a new leader
// resumes from that state. The commands work on any node: they call a replica of that group.
//
// Garbage collection is local: each replica reclaims its own disk space. One that does not hold the
// namespace learns what to retain from the node's copy of the namespace's retention records
// (rules.go).
//
// Between its garbage collections, each replica compresses the cold part of its log (compress.go).
//
// The leader of each group defragments the files in its shards (defragment.go), and deletes the
// rows that they no longer use (reclaim.go).
//
// Each replica erases all dead data from its log after a purge, after retention is shortened, and
// at least once a day (erasure.go).
//
// The package starts goroutines, blocks and measures durations only through the router's Scheduler,
// so a simulator can run it.
//
// # Invariants
//
//	MT1  More than an hour of history expires at once only after the wall clock has been steady for
//	     five minutes.
//	MT2  Garbage collection acts only on durable retention records, and knows every snapshot that
//	     is as old as one of their horizons. It uses the scope of a snapshot only if it has all of it.
//	MT3  Under the automatic budget, the history in each group is also limited by that group's own
//	     free space.
//	MT4  Defragmentation runs only while every disk of the group has a tenth free, and fills no
//	     history budget beyond half.
//	MT5  A node reports a purge as erased only if each of its replicas has completed an erasure that
//	     began after the purge, and after the last move of any of its shards, and if none of them has
//	     files of a state transfer that is not installed.
//	MT6  A backup delays neither the erasure of a purge nor, for long, the reuse of space on a disk
//	     that is low.
package maintenance
