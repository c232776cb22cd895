// Package history shows the past of a filesystem as a tree of read-only nodes: it resolves the names
// that lead there, finds the versions of files, keeps what applications still read from being
// collected, and decides who may see what. It only reads the replicated state, and knows nothing of FUSE.
//
// # Names
//
// These names can be looked up in every live directory, but are never listed:
//
//	@t=SPEC, @v=VIEW.SEQ           the directory at that time or version
//	@GMT-2026.11.22-10.42.05       the directory at that time, in UTC
//	FILE@t=SPEC, FILE@v=VIEW.SEQ   one entry at that time, unless a real file has this name
//	@history/                      every name that the directory has or had
//	@history/NAME/                 the versions of NAME, including earlier files of that name
//	@snapshots/NAME/               a snapshot of the directory; mkdir creates and rmdir deletes one
//
// SPEC is a full or shortened RFC 3339 time (2026-11-22T10:42; the default zone is the node's, and
// a space may replace the T), Unix seconds with a fraction, a span before now (-90s, -10m, -2h,
// -3d, -1w, -1h30m), v=VIEW.SEQ, or a snapshot name. In spans, a day is 24 hours. For one process a
// name keeps resolving to the same timestamp for a tenth of the span, and at least two seconds, so
// that a tree walk sees a consistent state. No entry may be named @history or @snapshots, or start
// with @t= or @v=.
//
// Only some timestamps are retained (package retention). A name resolves to the last retained
// timestamp at or before its time. Data of a discarded timestamp that applications still use is
// pinned (Pins). Garbage collection runs concurrently, so
// a reader calls CheckRetained after it has read.
//
// A Viewer authorizes each access to history against both the historical and the latest permissions
// (rules.go). Historical inode numbers are hashes with the top bit set, identical on every node.
// docs/history.md and docs/retention.md describe the behavior for users.
//
// # Versions
//
// A version in @history is the end of a write run: the writes through one handle up to a close.
// When one run of a file ends, so do its other runs on that node; the next write starts a new run. On
// other nodes, the report of the close ends the runs that began before the last write. A remote shard
// reports no closes, so there every write by another node counts as one.
//
// The first operation of a run is tagged (contents.Begin), and the history of the file's attributes
// records the tag. A truncation by path is a run by itself. Setting only the times, as touch(1) does,
// creates no version. A renamed file's first version is at the time of the rename. A directory has a
// version wherever its subtree stayed unchanged for a second. Before the window of full retention,
// each state visible at a retained timestamp is a version.
//
// # Invariants
//
//	HI1  @history shows exactly one version for each write run.
//	HI2  History shows a caller only what the caller could reach at that time and has not been
//	     denied since.
//	HI3  A relative symbolic link in history never resolves to the current state or to another
//	     timestamp.
//	HI4  Before a directory was created, its history is that of the directory that had its path.
//	HI5  Inode numbers repeat in successive snapshots of one name, and otherwise differ between
//	     timestamps.
package history
