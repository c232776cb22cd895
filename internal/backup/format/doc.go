// Package format names and encodes the objects of a backup. docs/backup-format.md specifies them, and
// explains the design.
//
//	descriptor                    says which cluster writes here
//	CHAIN/rounds/NUMBER           a Round, which lists the Runs that take the chain to its next cut
//	CHAIN/idle/NUMBER-CUT         an idle note: a Round which says that nothing has changed since the last one
//	CHAIN/rows/RUN-NUMBER         a Part of a run: versions of rows, and where their data is
//	CHAIN/data/RUN-NUMBER         a pack of a run: the data of files and streams
//
// All but the packs and the notes are stored twice, the second time with the suffix "_copy", because all later
// moments of the chain depend on them. The loss of a pack costs only the data in it.
//
// The package does no I/O. Package backup defines the terms, such as chain, run and cut.
//
// # Invariants
//
//	BF1  An object that is truncated, altered or renamed is refused, with or without the private key.
//	BF2  Only the descriptor, the rounds and the notes can be read without the private key. They have times,
//	     counts and the name of the cluster.
package format
