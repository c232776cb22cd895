// Package transfer copies the whole state of a replica to another node: a snapshot of the index, and
// the log files with their positions, to which the index refers. The result is like the source's disk
// after a crash. The receiving node restarts on it and fetches the rest.
//
// A node needs a state transfer to catch up if the records that it has missed were compacted away
// (G12 of package shards): it was absent for long, or is new to an older cluster. Package rebuild
// uses one to replace a damaged replica.
//
// # Pieces in flight
//
// The source sends pieces of about one MiB, and the receiver reports each piece that it has stored.
// The source runs ahead of those reports by up to wire.MaxPieces, so the link and both disks work at
// the same time. The receiver syncs a segment while it stores the next one.
//
// The same link carries the operations of all groups that the two nodes share, and they wait behind
// the pieces. On a link of 100 Mbit/s, eight pieces would delay every write by 0.7 s. So the source
// sends fewer pieces ahead, down to one, when the reports take long (see window).
//
// # Resuming
//
// When a link breaks or either node restarts, the receiver keeps the segment files that it has. The
// next attempt is a new transfer, with a new snapshot of the index. The receiver reads each file that
// it has kept, and sends its checksum. The source reads the file that it would send, and omits the
// file if the checksums are equal.
//
// Nothing else is remembered or trusted. So it does not matter what has happened between the two
// attempts: the source may have compacted, erased or repaired a segment, and the receiver's copy may
// have been damaged. The checksums then differ, and the source sends that segment again.
//
// A checksum does not show that a file is on the disk. So a file gets the name of its segment only
// after a successful sync, and only files with such names are offered. A failed sync ends the attempt.
//
// The logs of two replicas have the same operations, but seldom the same bytes. A transfer from
// another source is therefore correct, but saves little. So the receiver remembers its source, and
// waits for it for about as long as the kept files would take to copy again (Receiver.Resumable).
// A source that refuses is asked again during that time. Only progress renews the time, and a source
// is given up after maxFruitless interruptions without progress.
//
// The kept files take space. The receiver deletes them when it cannot store a piece, when its disk is
// full, and when the replica is in a view and needs no rebuild. A damaged replica in a view keeps them
// for maxPatience.
//
// The staging may also hold data that was purged since, or that the source has yet to erase. So a node
// reports no purge as erased while Receiver.HasData is true, and the erasure for a purge deletes the
// kept files. An attempt that is under way continues, since the next one could copy the same data.
//
// # Invariants
//
//	TR1  A complete transfer has exactly the rows and the segment files that its source has offered
//	     in the last attempt, and all of them are durable.
//	TR2  A source has at most wire.MaxPieces pieces in flight to a receiver.
//	TR3  An attempt does not send again a segment that an earlier attempt has synced and the receiver
//	     has kept, unless the segment has changed on either node, is the last one of the log, or
//	     follows a segment whose file is missing.
package transfer
