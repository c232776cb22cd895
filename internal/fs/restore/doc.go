// Package restore brings files back from history, for dfs restore and the web page. A rollback makes a
// path what it was at one moment. An undelete brings back what a deletion removed, each path as it last
// was, and leaves alone all that exists.
//
// Both make a plan first, which changes nothing:
//
//  1. Choose the source: a tree at one moment, or the removed paths (undelete.go, deletion.go).
//  2. Read the source (source.go) and the live tree (live.go).
//  3. Decide which live inodes are kept, under their present name or another (match.go).
//  4. Put the renames and removals in an order in which each succeeds (order.go).
//  5. Check the quotas (limits.go) and the locks (locks.go, databases.go), and that a single file needs no other
//     (companions.go).
//
// A runner then carries out the plan with ordinary operations, many at a time (run.go). Files share their
// stored data with the past where they can (contents.go). Before each batch, the runner verifies that no
// other program has changed what the batch relies on (verify.go). If one has, the restore makes a new plan.
// What is already equal is left alone, so an interrupted restore can be repeated in the same way. At its end, the
// restore finds out whether other programs have worked in the same paths, which its undo must know (overlap.go).
//
// The operations bypass the kernel. So the package makes the kernel's checks of write access itself
// (access.go), and reports each operation to package vfs, which invalidates the kernel's caches.
//
// # Guarantees
//
//   - A restore changes nothing until all of its permissions, quotas and locks are checked.
//   - It does only what its caller could do with cp -a, mv, rm and chmod.
//   - It writes only to an inode that once had those bytes itself. Any other file is replaced by a rename.
//   - It changes neither the contents nor the attributes of an inode that has a name outside of the path.
//   - A file that it adds or replaces appears complete or not at all.
package restore
