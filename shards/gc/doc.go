// Package gc frees the space of history that is no longer retained. Each replica collects on its own
// and sends no messages. The invariants G11 and G12 of package shards say what it may delete.
//
// A Run has these phases:
//
//  1. Find the index rows that no retained timestamp can see. The event loop deletes them in
//     batches.
//  2. Mark the log data to which the remaining rows refer.
//  3. Compact the segments that have much unmarked data (log compaction). Record metadata stays for
//     Config.CatchUp, for nodes that catch up. After that, unmarked records are dropped entirely.
//  4. If the disk is still low or the run is thorough, also compact segments with less dead data.
//  5. If the run is part of an Erasure, compact every segment that has any dead data.
//
// Only segments that were complete before marking began are compacted. Any later reference is to
// data that was already referenced then, or that lies after those segments. Both the retention
// state and the segments must have been persisted by all members, so that a view that starts
// without this node's latest operations needs nothing that was deleted (G11).
//
// If a crash loses some of the index deletions, the next run repeats them.
//
// Between runs, a Compression compacts the cold segments without regard to what is live.
package gc
