// Package archive reads a backup, without the cluster that wrote it.
//
// An Archive finds the chains and rounds in a store. Load downloads the rows of one chain as an Image. They go into a
// temporary index as they are needed (replay.go), where the packages namespace, contents and streams can read them as
// they do in a replica. An Image has three uses:
//
//   - Restore imports all subgroups into a cluster.
//   - Extract writes files to a directory.
//   - View serves a mount.
//
// The first two work out which data they need, and then read each pack once. A View cannot know that, so it keeps a
// cache of packs.
//
// A round that was uploaded late has only the history that the cluster still retained at its cut. So a moment
// within a round is judged by the retention state at the round's end, and not by its own.
//
// For example, a file that keeps no history is overwritten at 10:00:40, and the round has its cut
// at 10:01. The retention state of 10:00:20 still promises the old version, but the upload may
// never have seen its extents. A reader that trusted that state would return zeros for them.
//
// Package backup defines the terms, such as chain, round and cut, and has the invariants.
package archive
