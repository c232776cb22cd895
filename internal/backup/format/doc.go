// Package format names and encodes the objects of a backup. docs/backup-format.md specifies them, and
// explains the design.
//
//	descriptor                    says which cluster writes here
//	chains/NUMBER                 an announcement: the name of a chain that a listing may lack
//	CHAIN/rounds/NUMBER           a Round, which lists the Runs that take the chain to its next cut
//	CHAIN/idle/NUMBER-CUT         an idle note: a Round which says that nothing has changed since the last one
//	CHAIN/rows/RUN-NUMBER         a Part of a run: versions of rows, and where their data is
//	CHAIN/data/RUN-NUMBER         a pack of a run: the data of files and streams
//
// The descriptor, the rounds and the parts are stored twice, the second time with the suffix
// "_copy". Each round builds on the earlier rounds, so the loss of one round or part would cost all
// later moments of the chain. The loss of a pack costs only the data in that pack.
//
// Objects are encrypted with age to public keys, the recipients. The cluster has no private key, so
// whoever breaks into a node cannot decrypt the backup. The package does no I/O.
//
// # Terms
//
// A chain is a full backup and the increments after it, the rounds. A round takes the chain up to a
// timestamp, its cut. A run is what one replica has uploaded in one attempt at a round. A subgroup
// is the namespace or a data shard, and its state is rows with timestamped versions. A stream is
// the message log of a replicated object or server. The target, or store, is the bucket or
// directory with the objects. Package backup has the other terms.
//
// # Invariants
//
//	BF1   An object that is truncated, altered or renamed is refused. The checksum reveals an
//	      accident even without the private key. An attacker can recompute the checksum, so only a
//	      reader with the private key notices a deliberate change.
//	BF2   Only the descriptor, the rounds and the notes can be read without the private key. They
//	      have times, counts and the name of the cluster.
package format
