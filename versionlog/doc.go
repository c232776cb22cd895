// Package versionlog implements a node's single physical log, which holds the records of all its
// subgroups in delivery order. The log is also the primary store of file data: reads are served
// from it.
//
// The log is a sequence of equal-sized segment files, numbered from 0. A log sequence number (LSN)
// is a byte offset into their concatenation, so LSN / size is the segment and LSN % size the offset
// in it. A segment has a 64-byte header (see segment.encode), contiguous records (package record),
// and padding where the next record did not fit. All bytes past the end of the log are zero.
//
//	segment-0000000007                     segment-0000000008       segment-0000000009
//	[header][record][record]...[padding]   [header][record]|0000    000000000000000000
//	                                        end of the log ^        preallocated spare
//
// The file "mark" holds the watermark: the LSN up to which the log is durable.
//
// Append writes records and Sync makes them durable, always as a prefix. The caller schedules both;
// the log has no background goroutine. During a run of small syncs, as an fsync-heavy workload
// causes, Append also zero-fills the preallocated space past the end (see zeroAhead).
//
// # Recovery
//
// Open scans the tail of the log. The log ends at the first LSN that does not hold a valid record
// stamped with that LSN. To tell a torn write from later corruption, Open checks whether that LSN
// is known to have been durable, from the watermark or from the durable field of any valid record
// after it.
//
//   - A torn tail is zeroed and later segments are removed, durably, before the first append.
//   - If only a record's data is corrupt, its metadata locates the next record and recovery
//     continues. A later read detects the corruption, and the caller repairs it from another
//     replica.
//   - If a record's metadata is corrupt, recovery continues at the next valid record, provided that
//     was durable too. Another replica supplies the records in between (see RepairGap).
//   - Any other corruption makes Open fail without changing the log.
//
// Open fully verifies the last segment and those that the watermark does not completely cover. Of
// the others it reads only the header, unless Config.VerifyAll is set. Reads always verify the
// blocks they touch.
//
// # Log compaction
//
// Compact reclaims space by replacing an old segment with a compressed copy that omits dead data
// (see compactedFile). LSNs do not change, so references into the log stay valid. The metadata of
// all records is preserved, so that a joining node can replay every operation. A record whose data
// was dropped is marked as reclaimed (R5 in package record), and padding takes the data's place. In
// a large write that was partly overwritten, the dead blocks are erased (record.Tombstone). Seal
// ends the active segment early so that it can be compacted too. To remove data for good, the caller
// names the live bytes exactly (CompactOptions.LiveRanges), and asks HasDeadData what is left.
//
// Compress writes the same kind of copy with all data, if a sample shows that this pays
// (CompressionPays). The caller decides which segments are cold enough.
//
// Once no node is expected to replay a segment, Compact may also drop whole records, which makes
// the segment sparse. A node that needs operations from before Log.CompactionHorizon gets a state
// transfer instead: the segment files (see Export) and the index that was built from them.
//
// # Running out of disk space
//
// Reserve and Sync preallocate the next segment. If that fails, LowOnSpace reports it and appends
// continue in the active segment. Records with data are accepted until Config.ReserveBytes remain,
// so that writes in flight can be delivered. After that only records without data are accepted, so
// that files can still be deleted. Finally Append fails with errs.NoSpace, and may be retried until
// space is available.
//
// Compact needs space for a second copy of one segment. Given Config.Free, the log allocates no
// segment in that space, and on a disk that is filling up a ballast file protects it from other
// writers.
//
// # Locking
//
// The lock order is Log.compactMu, Log.syncMu, Log.allocMu, Log.mu. reader.mu and compactedFile.mu
// are leaf locks. Sync holds only syncMu while it waits for storage; allocMu is held while a file
// is created.
//
// Invariants
//
//	L1  Open recovers a prefix of the appended records that includes every record covered by a Sync.
//	L2  The log returns bytes only after verifying their checksum.
//	L3  Bytes written by a failed Append are durably erased before the next Append writes, and when
//	    DiscardFailedAppend succeeds.
//	L4  Durable, the watermark and the durable field of records never exceed what is on stable
//	    storage, in files that still had their names after the sync.
//	L5  Corruption in the range that was reported durable is reported with file and offset, and
//	    never truncated away. (It is undetectable if it hits the last records and also everything
//	    written after them, because the watermark is not synced.)
//	L6  After a failed write or sync, nothing more is appended or reported durable. Only running out
//	    of space is retryable.
//	L7  A durable LSN never refers to a different record, unless the log is truncated before it.
//	L8  Truncation is atomic: the whole suffix is removed or, until TruncateAfter succeeds, may be
//	    wholly present.
//	L9  A record appended as metadata-only stays so. Its data may arrive later in a Copy, and is
//	    never read at the original LSN.
//	L10 A compacted segment has the same records at the same LSNs, and all their live data; a sparse
//	    one has only the first record and those with live data. Only segments that are durable on
//	    all nodes are compacted, so neither recovery nor truncation writes to them.
//	L11 An exported log has the same records at the same LSNs, and the same compaction horizon.
//	L12 Allocating a segment leaves the space that Compact needs, plus Config.KeepFree bytes.
//
// The package does not order, interpret or index records, never removes an old segment, and relies
// on its caller to say which data is live.
package versionlog
