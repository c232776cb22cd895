// Package contents is the replicated state machine for file contents: extent maps, sizes and times,
// with writes, appends, truncation, holes and reflink copies. All state lives in versioned records
// of the index. Apply writes new versions, and the query functions read through an index.Reader, so
// current and historical reads share one code path. File data stays in the log record that carried
// it, and extents point there.
//
// Ranges without an extent read as zeros, and a file without an attribute record is empty. Callers
// merge a file's times with its inode's using Attr.Times. This package does not know which inodes
// exist, so callers must not write to a file after its Drop: the data would leak.
//
// The bytes of a large file may lie in chunks in other shards; see Chunks below.
//
// # Encoding
//
// The first byte of a key selects the table. Inode numbers, generations and offsets in keys are
// big-endian and 8, 4 and 8 bytes long, so a file's extents are adjacent and sorted by offset.
//
//	'L'                     losses: inode number, timestamp; timestamp and inode number of the last
//	                        revival; list of gaps, each two timestamps
//	'a' inode               attributes: format (1), flags, size, bytes in extents, number of
//	                        extents, generation; ctime; mtime and atime relative to ctime; quota,
//	                        if any; Written relative to ctime, unless it equals mtime; last,
//	                        Called, OtherCtime, Remapped and Returned relative to ctime, if 128,
//	                        64, 32 and 16 are added to the format
//	'b'                     the timestamp from which the history of chunks is dated; whether the shard
//	                        had chunks then
//	'c' inode opened(8) offset
//	                        extent of a chunk, as below; if it is retired, then 0 and its end time
//	'e' inode generation offset
//	                        extent: length, LSN, offset within the log record's data;
//	                        origin: inode number, timestamp, offset; checksum.Sum: CRC, the margins
//	                        before and after; for a remote extent, the chunk: shard, timestamp
//	'f' opened(8) inode     fence of a chunk: the offset below which it takes no more bytes
//	'g' inode generation    marks the generation's extents as garbage; unless they are 0, the offset
//	                        that Prune has reached, and the end time
//	'n' inode               when the file lost its last name
//	'q' quota               bytes charged to the quota
//	'r' quota               bytes reserved for the quota
//	's'                     bytes in the live extents of the shard's files, number of 'g' records;
//	                        unless both are 0, bytes in remote extents and bytes in chunks
//	'u' inode opened(8) end unattached range of a chunk: shard, length, quota, whether it is closed;
//	                        the end time, unless it is 0
//
// The format and flags are single bytes, times are signed varints, and other numbers are unsigned
// varints. An operation is an opcode byte followed by its struct fields in declaration order, with
// length-prefixed lists. One bit of the opcode byte is set by Begin. Another indicates that a
// Write, WriteMany, Append or Clone ends with a quota. A third, and a bit in the flags of the
// attributes, indicate that the node and user ID of the author follow; see WithAuthor. A write may
// have a time after its author; see WithReturned.
//
// # Bounded work
//
// An operation takes time proportional to the number of extents it touches, so emptying or dropping
// a file with many extents would stall all other operations. Instead, the file's generation is marked as
// garbage, and a file that still exists starts the next generation. While HasGarbage is true, the caller
// submits Prune operations, each of which deletes a bounded number of extents. The index
// steps over deleted rows until it compacts them, so each Prune resumes where the last one stopped.
//
// # End times
//
// Some rows are thus deleted later than their file has stopped using their data. delete.go has the operations
// that do so, and Lifetimes tells when each row was really in use. HistoricalReader needs no row outside of that time.
//
// # Sharing
//
// A Clone makes extents that refer to the data of another file's extents, current or historical.
// That file may be in any shard of the same group, since a group has one log. Nothing counts or lists
// the sharers: to find all users of some log data, scan the extents of every shard of the group, with
// their history (References). A log record's shard is only that of the file that first wrote it.
//
// When shards move to other groups, each group stores the shared data in its own log. Extents keep their
// Origin, by which a later move finds the data that is there already, dfs purge finds the copies, and
// defragmentation knows to leave them alone.
//
// # Chunks
//
// The shard that a file's inode number selects is its home shard. A chunk is a sequence of bytes that
// any shard stores for the file, as extents under the file's inode number (chunk.go). The home shard
// refers to ranges of chunks by remote extents, and records the other ranges as unattached (attach.go).
// This package keeps each shard consistent in itself. Package stripe has the protocol between the
// shards, and the invariants whose names begin with SP.
//
// # Lost files
//
// A file without an attribute record is not empty if the shard may have lost that record, and
// DeclareLoss and MarkLost say which files those are. Reading or changing their contents fails with errs.IO.
// Their times can be set. A Truncate to zero makes such a file an ordinary one, and Drop deletes it.
//
// History may be incomplete too: where the shard has missed changes (DeclareLoss), or has collected
// rows by rules that the namespace has forgotten (DeclareRevival). HistoricalReader shows a file as lost
// at every timestamp at which that is possible.
//
// # Defragmentation
//
// Small writes leave small extents. A Finder selects runs of them, and Defragment replaces a run by
// a copy of its data if none of its rows has changed meanwhile. Earlier timestamps keep the old
// extents. The attribute record stays as it is, so nothing that watches a file sees a change.
//
// # Invariants
//
//	O1  Apart from LSNs and offsets within log records, the state depends only on the operations and
//	    their timestamps, so replicas have equal Digests.
//	O2  A file's extents do not overlap. None is empty, is longer than MaxExtent or extends past the
//	    end of the file.
//	O3  The byte counts of files, quotas and the shard equal the sums over live extents. A file's
//	    extent count is an upper bound, and exact unless the file has been defragmented.
//	O4  Later operations never change the result of a read at a timestamp, except that
//	    DeclareLoss and DeclareRevival can make it fail, and so can the Drop of a file that had no name then.
//	O5  A failed operation changes nothing.
//	O6  Every record decodes. Every extent belongs to exactly one of these: its file's current generation,
//	    a garbage generation, or a chunk. The count of garbage records is exact.
//	O7  Defragment changes neither the bytes nor the holes of any file, whatever was applied since
//	    its data was read, and no record other than the extents of its range.
//	O8  A write with AloneUntil undoes no change that another mount has made after that time.
//	O9  The checksum of an extent that is not remote is that of its data with the margins, however the
//	    extent was cut or copied.
//	O10 The remote extents and the unattached ranges of a file refer to disjoint ranges of its chunks. Only
//	    OpenChunk adds to the bytes that they cover, and only ForgetRanges takes away.
//	O11 The lifetime of a row with data ends when its file stopped using the data, whichever operation
//	    deletes the row and however late. Only undated history is exempt (undated.go).
//
// Check verifies O2, O3, O6 and the first half of O10 over an entire state.
package contents
