// Package index is the multi-version ordered key-value store that holds the state derived from the
// log: inodes, directory entries and extents. Keys belong to a subgroup. Each change carries the
// timestamp of its operation, and a Reader sees the state as of one timestamp. Current and
// historical reads share one path: a current read uses the newest timestamp.
//
// Two tables share one ordered store (KV):
//
//	live     subgroup, key         -> since, value   newest value of each existing key
//	history  subgroup, key, since  -> since, value   superseded values, newest first
//	                               -> empty          tombstone: the key was deleted at since
//
// Changing a key moves its old value from live to history, so current reads never step over old
// versions. A file that was overwritten a million times has one live row, and deleted directory
// entries slow a scan only until the store compacts them away.
//
//	At(sub, T).Get    cache, else live; if that row is after T, the newest history row <= T
//	At(sub, T).Scan   live alone if nothing after T was committed, else live merged with history
//
// An unversioned key (PutUnversioned, DeleteUnversioned) has no history. Its cost does not grow
// with updates, and its old values cannot be read.
//
// Four structures save accesses to the store:
//
//   - cache holds newest values and negative entries, bounded in bytes. Scans bypass it.
//   - maxKeys proves that a key above the greatest of its table is absent, which is the usual case
//     for a key about to be created.
//   - gaps records empty ranges between adjacent live keys, which lets Last find the extent at a
//     file offset.
//   - memtable batches writes to the on-disk store and absorbs frequently updated and short-lived
//     rows.
//
// # Durability
//
// The store has no write-ahead log of its own. After a crash it holds a prefix of the committed
// transactions, and the caller replays its log from a position that it stores with SetMeta. Flush
// makes all commits durable. The store may also flush at any time, so it first calls
// PebbleConfig.BeforeFlush to sync the log. Otherwise the index could survive a crash with the
// effects of operations that the log lost.
//
// Invariants
//
//	X1  A Tx is atomic, both for readers and across a crash.
//	X2  After a crash the store holds a prefix of the committed transactions.
//	X3  Within a subgroup, timestamps never decrease from one Writer to the next.
//	X4  A Reader at T always sees exactly the commits at or before T. Once no more of them can
//	    arrive, its results are repeatable for as long as T is retained (X8). It sees an unversioned
//	    key only if that has not changed since T.
//	X5  History has a row (key, since) only if the key's live row is absent or no older than since.
//	    The live row shadows a history row with the same timestamp.
//	X6  The cache never returns an uncommitted value, or one older than it returned before.
//	X7  A commit becomes durable only after a subsequent call of BeforeFlush has returned.
//	X8  Sweep finds only rows that no retained timestamp needs. It finds all of them, except for
//	    keys that change during the sweep.
//	X9  No recorded gap contains a live key.
//
// # Concurrency
//
// Consistent reads depend on the order in which Commit publishes:
//
//  1. New keys split the gaps (X9); each subgroup's intent rises to its timestamp in the Tx.
//  2. The store applies the live and history rows atomically.
//  3. The cache receives the new values.
//  4. Newest advances.
//  5. The gaps around deleted keys are merged.
//
// A scan at T creates its iterator and then loads the intent. If the intent is not after T, the
// iterator contains nothing after T. After a cache miss, a reader fills the cache only if no commit
// has touched that cache shard since before it read the store.
//
// One goroutine writes, with one Tx open at a time. Readers run concurrently and take no lock that
// is held across a commit. Locks are not nested. Store errors are sticky: Err returns the first,
// all later commits fail, and results read while Err is set must be discarded. The package has no
// retention policy; the caller supplies one to Sweep and deletes the rows found.
package index
