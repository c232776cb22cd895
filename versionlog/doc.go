// Package versionlog is the one physical log of a node: every record delivered to any of its subgroups,
// in the order of delivery. It is also where the data of files lives: what was written is read back
// from here.
//
// The log is a row of segment files of one size, numbered from 0. A position (LSN) counts bytes
// through all of them, so position / size is the file and position % size the offset. A segment
// starts with a header of 64 bytes (see segment.encode), records follow without gaps (package record),
// and filler ends it where the next record did not fit. Behind the end of the log lie zeros.
//
//	segment-0000000007                          segment-0000000008         segment-0000000009
//	[header][record][record]....[filler]        [header][record]|0000      0000000000000000000
//	                                     end of the log ...... ^           the spare
//
// Beside them lies the file mark, which says how far the log is durable.
//
// Append writes and Sync persists; the owner decides when, nothing happens by itself. A record becomes
// durable with everything before it.
//
// While syncs are brief, which is so when somebody calls fsync again and again, Append also writes zeros ahead of
// the end, where space was only reserved (see zeroAhead).
//
// # Recovery
//
// Open walks over the records at the end. The first place that does not hold a good record at its own
// position is the end. Whether it was torn by a crash or damaged later is decided by what is known to
// have been durable: the mark, and the durable field of any good record behind the place. Torn
// bytes are wiped out and later segments removed, durably, before anything is appended. Of a record of which
// only data is damaged the head says what it is and where the next one is, so the log goes on; whoever reads that
// data finds the damage, and gets it from another replica. So it does with the next good head behind a damaged one, if that was
// durable too; what lies between them another replica can tell (see Mend). Any other damage is reported and nothing is changed.
//
// Only segments that the mark does not cover wholly are read, and the last one, with all data; in the
// others only headers of segments, unless Config.VerifyAll is set. Reads verify what they touch anyway.
//
// # Packing
//
// Pack gives space back: it writes an old segment again without the data that nobody needs any more, compressed (see packed),
// and puts that in its place. Positions stay as they are, so nothing that refers to the log has to change. The heads of
// all records stay too: who joins gets the whole order. A record whose data went says so (package record, R5), and filler
// stands where the data was. Of a large write that was overwritten in part, the unneeded blocks are
// erased (record.Tombstone). Seal ends the active segment early so that it can be packed too.
//
// When nobody is expected to need the order so far back, Pack may leave out whole records too: such a segment is sparse. From a log
// that is not whole (see Log.Whole) nobody can learn all that ever happened. Who needs that gets the log itself, file by file (see
// Export), and with it what was made of it.
//
// # A full disk
//
// The next segment is reserved ahead of need, by Reserve and Sync. When the disk has no room for it, Low says so,
// and the log goes on in the segment that is left: records with data are taken until Config.ReserveBytes
// are left in it, so that what is already under way can still be delivered; from there on only
// records without data, so that files can be deleted. Then Append fails with errs.NoSpace, as often
// as it is tried, until there is room again.
//
// Pack needs room for a second copy of one segment. Given Config.Free, the log allocates no segment
// in that room, and on a disk that is filling up a ballast file holds it against other writers.
//
// # Locks
//
// Log.packing, then Log.sync, then Log.grow, then Log.mu; reader.mu alone, and packed.mu alone. Only sync is held during a sync of the
// storage, and grow while a file is made.
//
// Invariants
//
//	L1  what Open finds is a prefix of what was appended, whole records only, and has at least all
//	    that a Sync covered.
//	L2  bytes leave the log only after their checksum was verified.
//	L3  what a failed Append has written is gone, durably, before another one writes, and when Settle is over.
//	L4  Durable, the mark and the durable field of records never say more than the storage has.
//	L5  damage to what was said to be durable is reported, with file and offset, and is never cut off.
//	    (Nothing can report it if the damage hits the last records and also what was written after
//	    them: the mark is not synced itself.)
//	L6  after a failed write or sync nothing more is appended or said to be durable. Only lack of space
//	    is no failure.
//	L7  a position that was durable never names another record, unless the log was cut before it.
//	L8  what is behind a cut is gone as a whole, or, before Cut has ended well, there as a whole.
//	L9  a record that was appended hollow stays so: its data may come later, in a Copy, and is never read at its place.
//	L10 a packed segment shows the records that it had, at their positions, and all data but what was named as not needed; a sparse
//	    one only those with data that is needed, and the first. Only what is durable, here and at all nodes, is packed: recovery
//	    never writes there, and no cut reaches into it.
//	L11 an exported log has the same records at the same positions, and is as whole.
//	L12 a new segment leaves room for Pack, and Config.KeepFree bytes more.
//
// Package versionlog does not order or interpret records, keeps no index, removes no segment, and does not know which data is
// needed.
package versionlog
