// Package purge carries out dfs purge for the mounts of nodes and clients. A replica of the namespace
// finds the files that have been at a path (plan.go), asks a replica of each group which other files
// have copies of their data (sharing.go), and submits retain.Purge. Each replica then erases the
// data on its own; see package maintenance.
//
// # Invariants
//
//	PG1  A purge covers every regular file that stored history shows at or below the path, also in a
//	     directory before that was moved there.
//	PG2  A purge changes no current file outside the path.
//	PG3  A purge covers the bytes that the purged versions had in chunks, although a chunk gives its bytes
//	     up later than its file does.
package purge
