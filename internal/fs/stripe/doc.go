// Package stripe spreads the bytes of a large file over several groups, so that the file can be larger
// and faster than one disk.
//
// A file's inode number selects its home shard, which has the file's size, times and extents. Every
// change of the file is one operation of the home shard, so appends, truncations and history have one
// order however the bytes are spread. Only the bytes go elsewhere: into chunks, which any shard can
// store. A remote extent in the home shard refers to a range of a chunk. Package contents has the
// rows and the operations. This package writes and reads chunks, and package reclaim frees them.
//
// # Writing
//
// A large write takes three operations:
//
//	mount                 home shard              the chunk's shard
//	  |-- OpenChunk, sync -->|                           |      once for many writes
//	  |-- WriteChunk, sync ----------------------------->|      several groups at once
//	  |-- the write, with an Attachment -->|             |      in the order of the calls
//
// No reader can see a chunk's bytes before they are attached. So WriteChunk need not follow anything
// that the mount has done, and goes through a side lane of the router. The last step has the
// write's place in the order, and belongs to package outbox, which keeps the data until then.
//
// If a group is full or down, the Writer stores the data in another group. As the last resort, the data
// goes to the home shard as an ordinary write.
//
// A copy of a file shares the data of its chunks too; see Writer.PrepareClone.
//
// # Reading
//
// A Reader asks the home shard for the layout of a range, and then the chunks' shards for the bytes.
// Attached bytes never change (SP3), so any state of a chunk's shard that has the bytes is as good as any
// other, and the read needs no barrier there. A missing range of a chunk is never taken for a hole.
//
// # Freeing
//
// The home shard records each range of a chunk that no extent refers to. Such an unattached range is
// either the part of a chunk that its writer has not used, or has been overwritten, truncated or
// deleted. A reclaim.Collector deletes the range in the chunk's shard, and then the record. The deleted rows
// are history under the file's inode number, and say when the file stopped using them. So each replica
// applies retention, snapshots and budgets to them without asking the home shard.
//
// A range that has been attached cannot be attached again, so it can be freed at once. Any other range can be
// written and attached for contents.ChunkTerm after the opening of its chunk, by the timestamps
// of the operations. The Collector leaves such a range alone until then. Nobody thus has to find out whether the
// writer is dead: a late WriteChunk cannot leave bytes behind, and a late write cannot attach bytes that
// are gone. A writer that was merely slow gets errs.Expired, and stores its data again.
//
// # Concurrency
//
// The package starts goroutines and blocks only through its Scheduler and the router, so a simulator
// can run it.
//
// # Invariants
//
// SP1 and SP2 hold unless a group is rewound, which loses even durable operations. The Collector's audit
// then restores SP2, and Reader.Missing lists what SP1 no longer covers.
//
//	SP1  If a remote extent is visible at a timestamp, a historical read of the chunk's shard finds
//	     its bytes at that timestamp, after any crash.
//	SP2  Each byte that a shard stores in a chunk belongs to a remote extent or to an unattached range
//	     of the file's home shard.
//	SP3  A byte of a chunk is written at most once.
package stripe
