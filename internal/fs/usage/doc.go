// Package usage attributes stored bytes to directories and snapshots, and decides which history the
// keep rules of directories discard. It does no I/O of its own.
//
// Each group measures its data shards (Survey). Files share data by pointing at the same bytes of a
// log, so the result is a list of Shares: amounts of bytes, each with the files that hold it. A
// replica of the namespace adds these to a Graph of the current and the former names, and answers
// questions from that. A question about one directory reads only the rows of its Subtree.
//
// # Relation to package budget
//
// Package budget also scans history, with the same retain.Filter and the same cost of a row, but it
// answers another question. This package tells where the stored bytes are, so each byte counts once.
// That takes all extents of a group, the current ones too, sorted by log record. A census tells what
// to thin, and must keep up with writers. It therefore works on one inode at a time, in parts of bounded
// size, and divides the history of each inode by age.
//
// The results differ where files share data. If a user copies a file with a reflink and overwrites the
// copy, a survey finds no history, because the original still has the bytes. A census charges the
// copy in full.
//
// # Keep rules
//
// An inode follows the nearest retain.KeepRule at or above it that root or its owner has set. A
// deleted inode counts as being where it last had a name. Two exceptions keep a user from
// discarding the history of others by moving their files or by owning their directory:
//
//   - An inode that has another name, or had one after the rule was set, keeps its history as long as
//     that place does.
//   - A directory keeps its history as long as anything that is or was below it, because paths into
//     history lead through it.
//
// No path leads to a file that has no name in any retained moment, so its history is discarded too.
//
// # Guarantees
//
//   - A stored byte counts once. It is live if any current file holds it, and otherwise history.
//     Of the files outside of a Subtree, only the one that first had the byte is considered.
//   - A report names only what the caller may list, and nothing outside of Query.Root.
//   - A rule discards no version that was current within its duration, and none that a snapshot
//     shows.
//   - A rule that a user has set leaves every version of another user's files readable, under every
//     name that they had. So does moving them below any rule.
package usage
