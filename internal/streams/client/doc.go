// Package client is a program's access to streams. It outlives the sessions that it uses: it dials
// again when the node restarts, and repeats what was in flight.
//
// The package blocks only through a tasks.Scheduler, so a simulator can run it.
//
// # Invariants
//
//	SC1  A Sender appends each message at most once, and in the order of the calls of Send. It
//	     reports a rejection only for a batch that no earlier attempt can have appended.
//	SC2  A Sender holds at most streams.Window batches and the one that it is filling.
//	SC3  Sync fails for a batch that a crash has lost, even if the stream has since been trimmed past it.
package client
