// Package archive reads a backup, without the cluster that wrote it.
//
// An Archive finds the chains and rounds in a store. Load downloads the rows of one chain as an Image. They go into a
// temporary index as they are needed (replay.go), where the packages namespace, contents and streams can read them as
// they do in a replica. An Image has three uses:
//
//   - Restore imports all subgroups into a cluster.
//   - Extract writes files to a directory.
//   - View serves a mount.
//
// Restore and Extract work out which data they need, and then read each pack once. A View cannot
// know what programs will read, so it keeps a cache of packs (cache.go, shelf.go), and follows
// the programs that copy a file or a tree (readahead.go).
//
// The store repeats requests, and says what an answer means (store.Judge). read.go has the evidence
// on which a reader calls an object damaged or missing, blame.go tells an unreadable object from an
// outage, chains.go finds the chains that a listing lacks, and thaw.go lists archived objects.
//
// # Terms
//
//   - The target, or store, is the bucket or directory with the backup. The destination is the
//     directory into which Extract writes.
//   - A subgroup is the namespace or a data shard, and is owned by one group of replicas. Its
//     state is rows with timestamped versions. A moment is the filesystem at one timestamp.
//   - An extent is a row that maps a range of a file to data. A range without an extent is a hole,
//     and reads as zeros. A large file has remote extents, which refer to the extents of its
//     chunks in other shards. A stream is the message log of a replicated object or server.
//   - A chain is a full backup and the increments after it, the rounds. A round takes the chain up
//     to a timestamp, its cut. An idle note says that nothing has changed since the last round.
//   - A run is what one replica has uploaded for a round: rows in parts, and data in packs. A blob
//     is the data of one write in a pack. Rounds and parts are stored twice.
//   - The retention state says which history the cluster keeps (package retain). Thinning discards
//     old moments, a horizon discards one inode's earlier history, and a purge erases the contents
//     of files even from snapshots.
//
// Package backup has the other terms, and the invariants.
//
// # Which moments a chain has
//
// A round has only the history that the cluster still retained at the round's cut. So a reader
// judges a moment by the retention state at the next cut.
//
// The state at the moment itself would promise too much. For example, a file that keeps no history
// is overwritten at 10:00:40, and the round has its cut at 10:01. The retention state of 10:00:20
// still promises the old version, but the upload may never have seen its extents. A reader that
// trusted that state would return zeros for them.
//
// The state at the end of the chain would promise too little. The chain keeps what it has uploaded,
// even after the cluster has discarded it.
package archive
