// Package fsstore implements vfs.Store on top of a router, for nodes and for client mounts. It
// adds the rules of the filesystem that span groups, and passes the data of files through package stripe.
//
// # Guarantees
//
//   - Before an operation takes the locks of another mount, that mount is fenced, so none of its
//     writes can follow those of a later holder. A group that is down gets the fence before a later
//     holder uses it (RT10).
//   - A snapshot includes every operation that completed before it was requested, and none that began
//     after it returned, in all groups that answer within namespace.SnapshotPatience. It is a causally
//     consistent cut in any case.
package fsstore
