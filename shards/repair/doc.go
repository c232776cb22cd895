// Package repair reads the data in a replica's log, and rewrites corrupt records from the peers.
//
// A read (read.go) or a scrub (scrub.go) finds the corruption by a checksum. If the record's metadata
// is intact, the replica asks its peers for that version (repairer.go), and they answer in any state
// (server.go). Otherwise it fetches all records between the intact neighbors (gap.go). Damage that
// cannot be repaired in place goes to package rebuild.
//
// The invariants that the comments cite are those of package shards.
package repair
