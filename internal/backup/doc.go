// Package backup has no code. Its subpackages keep the history of a cluster off site:
//
//	cluster --> shipper --> store --> archive --> intake --> new cluster
//	                                     |
//	                                     +--> directory
//	                                     +--> backupfs --> read-only mount
//
// Package format has the objects that shipper writes and archive reads. The tests here run all of them together,
// on groups in one process and in virtual time.
//
// # Terms
//
// The cluster:
//
//   - A subgroup is one replicated state machine: the namespace, or a data shard. The shards have
//     the contents of files, and the streams, which are the message logs of replicated objects and
//     servers. Each subgroup is owned by one group of replicas, and can move to another group.
//   - The state of a subgroup is rows, each with timestamped versions. An extent is a row that maps
//     a range of a file to data in the log. A moment is the filesystem at one timestamp.
//   - The registry is the key-value store of the root group, which has all nodes as members.
//   - The retention state says which history the cluster keeps (package retain). Thinning discards
//     old moments, a horizon discards one inode's history before some time, and a purge erases the
//     contents of files even from snapshots.
//
// The backup:
//
//   - The target, or store, is the bucket or directory that has the backup's objects.
//   - A chain is a full backup and the increments after it. Each chain can be read without the
//     others.
//   - A round is one increment. It takes all subgroups up to one timestamp, its cut.
//   - An attempt is one try at a round, and a run is what one replica uploads in an attempt.
//   - A part is an object with rows of a run. A pack is an object with their data. A blob is the
//     data of one write, or a range of that data, inside a pack.
//   - An idle note is a small object which says that nothing has changed since the last round.
//   - An excluded directory is a tree whose data the user has left out with dfs backup exclude.
//   - Object lock is the feature of S3 that refuses to delete an object for some time after its
//     upload.
//
// # Invariants
//
// BS is for shipper, BA for archive and BI for intake.
//
//	BS1   At the cut of a round, the chain has every version that the cluster retained at that
//	      cut, with its data. The exception is the data of files that have no name outside of the
//	      excluded directories.
//	BS2   Each version is in the runs of a chain at most once, after the earlier versions of its
//	      key. A reader can therefore apply the rows in the order of their upload.
//	BS3   A chain does not continue across a rewind, in which the cluster loses changes that the
//	      chain has. A restore would mix the lost history with the new history.
//	BS4   No operation of the cluster waits for the store.
//	BS5   A chain is deleted only if a later chain has a cut, and the store lists all objects of
//	      the later chain. The exception is a full backup that the cluster has given up while the
//	      previous chain goes on.
//	BS6   If the status has shown a moment as the latest in the backup, a reader finds the moments
//	      up to then with the store alone. After a disaster there is no cluster to ask.
//	BS7   A run uploads only data that matches the checksum from the application's write. The run
//	      reports data that does not match.
//	BS8   Neither a stale listing nor an archived object makes the cluster give up a chain or
//	      report damage. The exception is an archived round that the cluster has no record of.
//	BS9   If two copies of a cluster write one chain, no reader mixes their rounds, even in a store
//	      without conditional writes. A copy whose last round was replaced halts.
//	BA1   A file is extracted, read or restored with the bytes that it had at the chosen moment,
//	      or is reported as lost. Missing data never passes for a hole.
//	BA2   A damaged pack costs only the versions of files, and the streams, that have data in that
//	      pack. A file that the destination of an extraction refuses costs no other file. A full
//	      destination costs the largest files first, as long as deleting them makes room. A target
//	      that goes away costs only the incomplete files.
//	BA3   While a chain is being deleted, the chain is either complete up to some round or has no
//	      round.
//	BA4   The mode and the ACL of an extracted file admit only the caller, and users whom the
//	      original admitted.
//	BA5   If the listing of a chain lacks an object, a reader names the last moment that has all
//	      of its objects.
//	BA6   A reader calls an object damaged only if the whole object fails a checksum twice, and
//	      missing only if the store also denies having it when asked by name. No other answer of
//	      the store makes a file lost. A stale listing hides no round of a chain that it shows.
//	      An object that the store cannot return costs only the files that need that object.
//	BA7   A reader that needs archived objects names all of them in one error. A restore does so
//	      before it changes the cluster.
//	BI1   A restore deletes rows only after it has sealed all subgroups and found them unused.
//	BI2   No subgroup serves restored rows until all subgroups have a complete and durable copy
//	      from the same attempt at the restore.
//	BI3   A restore changes nothing unless each disk has room for the subgroups that its groups
//	      will own.
//	BI4   During a restore, only the owner of a subgroup has rows of that subgroup.
//	BI5   A restore deletes or imports no row while a mount can use a lease, or an intent on
//	      contents, from before the restore. intake/seal.go explains both terms.
package backup
