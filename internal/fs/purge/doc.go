// Package purge carries out dfs purge for the mounts of nodes and clients. A replica of the namespace
// finds the files that have been at a path (plan.go) or may have been (lost.go, strays.go), asks a
// replica of each group which other files have copies of their data (sharing.go), deletes the rows that
// the files have left behind (free.go), and submits retain.Purge. Each replica then erases the data on
// its own; see package maintenance.
//
// # Invariants
//
//	PG1  A purge covers every regular file that stored history shows at or below the path, also in a
//	     directory before that was moved there. Of the files that may have been there, it covers the
//	     versions that nobody can read.
//	PG2  A purge changes no current file outside the path. A file that still has a name loses no snapshot from
//	     after it has left the path, and no other history from after then, unless that is undated and the plan
//	     says so. If an inode has left a name and returned to it, and the directory has dropped the time
//	     in between, the inode counts as never having left.
//	PG3  A purge covers all data that only the purged versions have used, however late its rows are deleted.
//	PG4  If a purge leaves data that a file has replaced or lost under a lost entry, and that may have been
//	     at the path, its reply and its audit record say so.
//	PG5  If history may have forgotten a file that was at the path, the reply says so.
package purge
