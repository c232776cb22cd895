// Package order decides what the copies of a replicated server do with the entries of their stream.
// It does no I/O: a Core turns entries into steps of the server and into effects for its caller.
//
// Each batch in the stream is one Message. An Input carries what the clients of one copy have sent.
// The other messages divide the stream into epochs, and compare the copies:
//
//	Resume  Input ...  Check  Report Report  Input ...  Mark  Tick ...  Resume  Input ...
//	|------------------------- an epoch ---------------------|- a pause -|---- the next ----
//
// A Mark closes all connections and pauses the service, while its sender stores a snapshot. Resume
// restarts every server from that snapshot with a new seed. All must restart, because a server that
// has loaded a snapshot differs from the one that saved it in details such as the order of its hash
// tables. If the sender fails, the pause is aborted and the old epoch continues.
//
// Any copy may propose any message. A proposal names the entry that it answers, so that all but the
// first are ignored.
//
// # Invariants
//
//	OR1  The steps of an epoch depend only on the entries since its pause began, and on the Header.
//	OR2  Only ready members have connections, and no connection outlives a Mark.
//	OR3  A pause ends with the Resume of its saver, or is aborted. Input that arrives meanwhile is
//	     executed afterwards.
//	OR4  A copy has diverged if it differs from a majority. A conflict without a majority begins a
//	     pause, or is decided by the first report if the server cannot save its state.
//	OR5  A malformed or outdated message changes nothing.
//	OR6  Ticks become rare while the service is idle, and digests take a bounded share of its time.
package order
