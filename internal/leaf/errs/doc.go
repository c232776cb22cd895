// Package errs classifies operational errors. A Kind is encoded as its number on the wire and in
// operation results, and package fusefs maps it to an errno.
//
// An operational error is one that a user, a disk or a peer can cause. An invariant violation is a
// bug instead: the code that detects it panics with the invariant's number.
//
// Create errors with New or Wrap. Inspect them with KindOf or errors.Is, never by their text.
//
// # Guarantees
//
//   - A Kind's number is never changed or reused, because logs on disk contain it.
//   - Every error that a dfs package returns has a Kind. An error without one counts as IO.
package errs
