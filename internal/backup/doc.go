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
// # Invariants
//
// BS is for shipper, BA for archive and BI for intake.
//
//	BS1  At the cut of a round, the chain has every version that the retention state at that cut retains,
//	     with its data, except for the files that have no name outside of the excluded directories.
//	BS2  Each version is in the runs of a chain at most once, after the earlier versions of its key.
//	BS3  A chain does not continue across a rewind, in which the cluster loses changes that the chain has.
//	BS4  No operation of the cluster waits for the store.
//	BS5  A chain is deleted only if a later one has a cut, and the store lists all that this one needs. The
//	     exception is a full backup that the cluster has given up while the chain before it goes on.
//	BS6  A reader that has only the store finds every moment up to the latest one that the status has shown.
//	BS7  A run uploads only data that has the checksum with which it was written, and reports any other.
//	BA1  A file is extracted, read or restored with the bytes that it had at that moment, or is reported as lost.
//	BA2  A damaged pack costs only the versions of files, and the streams, that have data in it. A file that
//	     the destination of an extraction refuses costs no other file. A full destination costs the largest
//	     files first, as long as that makes room. A target that goes away costs only the incomplete files.
//	BA3  While a chain is being deleted, it is either complete up to some round or has no round.
//	BA4  The mode and the ACL of an extracted file admit nobody whom the original's did not, except the caller.
//	BA5  If the listing of a chain lacks an object, a reader names the last moment that has all of its objects.
//	BI1  A restore deletes rows only after it has sealed all subgroups and found them unused.
//	BI2  No subgroup serves restored rows until all have a complete and durable copy from one attempt.
//	BI3  A restore changes nothing unless each disk has room for the subgroups that its groups will own.
//	BI4  During a restore, only the owner of a subgroup has rows of it.
//	BI5  A restore deletes or imports no row while a mount can use a lease, or an intent on contents, from before.
package backup
