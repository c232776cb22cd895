// Package transfer copies the whole state of a replica to another node: a snapshot of the index, and
// the log files with their positions, to which the index refers. The result is like the source's disk
// after a crash. The receiving node restarts on it and fetches the rest.
//
// A node needs a state transfer to catch up if the records that it has missed were compacted away
// (G12 of package shards): it was absent for long, or is new to an older cluster. Package rebuild
// uses one to replace a damaged replica.
//
// One request is outstanding at a time. An interrupted transfer starts again from the beginning.
package transfer
