// Package compare finds replicas whose state differs although their logs agree, as a faulty memory
// or a state machine that is not deterministic would cause (G19 of package shards).
//
// A member announces a timestamp. Each member takes a snapshot of its index before it applies the first
// later operation, or when the time has passed without one. It hashes the snapshot in the background
// and sends the digest to all members, so that each reaches the same verdict. A round in which the
// snapshots turn out to be of different versions proves nothing and is repeated. Rounds leave no
// trace in the log, and no operation waits for them.
package compare
