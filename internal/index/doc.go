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
// versions. A file that was overwritten a million times has one live row.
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
// # Generations
//
// A scan of those tables steps over every key that its range ever had: in history, and as the
// store's own tombstones in live. Summaries of blocks by time cannot prevent that, because with
// random keys every block has rows from every period. So a family of keys (see Listed) that has more
// than a few rows is also stored by time, as in a multiversion B-tree (Becker et al., 1996):
//
//	generation  subgroup, family, begun              -> from, until, counts
//	            subgroup, family, begun, key, since  -> as in history
//
// A generation has all versions of the family during [from, until), and a Scan reads nothing else.
// Each change adds one row to the newest generation. When that has several times as many rows as
// the family has keys, or had at any time in the generation, the following commits copy the existing
// keys to a new one, a few for each change. On average a change causes at most about one such copy.
//
// Generations are redundant and differ between replicas. Without one, Scan uses live and history.
// That is the case for the history that Backdated imports.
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
//	X10 A generation whose head exists and covers a retained timestamp has the state of its family
//	    at that timestamp.
//	X11 If a family has n keys at a retained timestamp, a Scan of them visits O(n) rows, plus those
//	    of one Tx. A commit visits O(1) rows for each change.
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
