// Package archive reads a backup, without the cluster that wrote it.
//
// An Archive finds the chains and rounds in a store. Load replays the rows of one chain into a temporary index,
// an Image, in which the packages namespace, contents and streams can read them as they do in a replica. From
// there, Image.Extract writes files to a directory, and Image.Restore imports all subgroups into a cluster. Both
// first work out which data they need, and then read each pack once.
//
// A round that was uploaded late has only the history that the cluster still retained at its cut. So a moment
// within a round is judged by the retention state at the round's end, and not by its own.
//
// The invariants are in package backup.
package archive
