// Package faults runs clusters of real processes with real mounts while nodes are killed, paused
// and partitioned. It compares the results that applications received with the final state.
//
// The test process never accesses a mount, because a system call can block for as long as the
// cluster is unavailable. Child processes called agents do so instead. A "calls" agent executes one
// call per input line; the other kinds loop and report each iteration. Agents read CLOCK_MONOTONIC
// just before and after a call, so times are comparable across processes.
//
// Invariants
//
//	FT1  Writes acknowledged by fsync are present on every node after any crash, and so are all
//	     writes that returned on a surviving node. No write is duplicated or torn, and the nodes
//	     agree.
//	FT2  A quorum resumes after the failure detection timeout. A minority serves neither writes nor
//	     current reads.
//	FT3  A read that starts after a write was acknowledged returns that write or a newer one, even if
//	     the reader's node has just resumed from a pause of any length.
//	FT4  Calls across all mounts are linearizable: each takes effect at
//	     one instant between its start and its return. A call with an unknown outcome takes effect at
//	     any time after its start, or never. The exception is a read that returns the bytes of a write
//	     on the same mount before that has returned.
//	FT5  By default, a process that sees a write also sees everything that its writer had written or
//	     seen before.
//	FT6  A test leaves no process, mount, network namespace or interface behind, however it ends.
//	FT7  When a node is unresponsive for some seconds, a lock holder on it either keeps its lock or
//	     is fenced from writing. The locks of a dead process are released immediately.
//	FT8  When a test ends, all running replicas of a group have the same log and the same state.
//	FT9  A disk that fails, hangs, fills up or is not mounted disturbs only the groups that it has replicas of.
//	FT10 A cluster that is restored from a backup has every moment of the old one up to a consistent cut, however
//	     the old one has ended.
//	FT11 After machines are restored from snapshots, no descriptor reaches another file, and no node drops a synced
//	     change without the operator's word.
//	FT12 The disks of the nodes are enough to get all files back, with their history, snapshots and quotas.
//	FT13 Under steady work on a bounded set of files, with restarts, the memory, descriptors, goroutines, disk use
//	     and latency level off.
package faults
