// Package order decides what the copies of a replicated server do with the entries of their stream.
// It does no I/O: a Core turns entries into steps of the server and into effects for its caller.
//
// Each batch in the stream is one Message. An Input carries what the clients of one copy have sent.
// The other messages compare the copies, replace the log by snapshots, and divide it into epochs:
//
//	Resume  Input ...  Check  Report Report  Input ...  Stored  Mark  Tick ...  Resume  Input ...
//	|----------------------------- an epoch -------------------------|- a pause -|---- the next ----
//
// There are two kinds of snapshots. A checkpoint is the image of one running server at a Check. A
// server that starts from it equals those that kept running, so no client notices it. It bounds the
// log, but it can only continue the same program.
//
// The other kind has the data in the server's own formats. A Mark closes all connections and pauses
// the service, while its sender stores one. Resume restarts every server from it with a new seed. All
// must restart, because a server that has loaded such a snapshot differs from the one that saved it
// in details such as the order of its hash tables. If the sender fails, the pause is aborted and the
// old epoch continues. Only an operator causes a Mark, by a Request or by stopping the last copy.
//
// Any copy may propose any message. A proposal names the entry that it answers, so that all but the
// first are ignored.
//
// # Invariants
//
//	OR1  The steps of an epoch depend only on the entries since a snapshot, and on its Header.
//	OR2  Only ready members have connections, and no connection outlives a Mark.
//	OR3  A pause ends with the Resume of its saver, or is aborted. Input that arrives meanwhile is
//	     executed afterwards.
//	OR4  A copy has diverged if it differs from a majority. A conflict without a majority is
//	     decided by the first report, and recorded in the Header.
//	OR5  A malformed or outdated message changes nothing.
//	OR6  Ticks become rare while the service is idle, and digests take a bounded share of its time.
//	OR7  A copy that is known to have diverged stores no checkpoint.
package order
