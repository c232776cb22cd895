// Package outbox holds the changes that a mount has answered, in one list, until the cluster has them.
//
// A mount answers a buffered write before any replica has it, and so it does with the changes of a
// burst. Programs rely on the order of those replies: they write a file and then rename it, or copy
// a file and then remove the source. So each such change becomes an entry of the list, and the list
// alone decides when an entry is sent and what its failure means for the others.
//
//	Reserve --> open ------> preparing ------> ready --> sent --> delivered --> durable
//	            merges       stores its data             in the   has its       see
//	            with later   in a chunk                  lane     result        Checkpoint
//	            changes
//
// An entry is a write or a batch. Three stages work on entries, and none has a queue or a sender:
//
//   - Merging: small writes join the open entry at the end of the list (merge.go).
//   - Write-back: the steps of a burst join the open batch at the end of the list (write_back.go).
//   - Striping: the data of a large write goes to a chunk while the entry waits (package stripe).
//
// Any other operation is direct: its call does not return before the result. A direct operation has
// no place in the order until then. So Submit only waits until the entries before the call are
// sent, and a caller that gives up meanwhile has changed nothing. The report that a file was closed
// is such an operation too (closes.go).
//
// If the list has nothing unsent, the caller's goroutine sends. Otherwise a goroutine of the Outbox
// does (send.go).
//
// # Failures
//
// A write can fail after it has returned: a disk has filled up, a gateway has refused it, or another
// mount has taken the file over. Suppose that the next write to the file succeeded. The file would
// have a hole that no program has made, and a download that goes on from the file's size would be
// corrupt. Or suppose that the program's next call removed the source of the data. So the changes that
// depend on a failed write fail too (failures.go).
//
// Waiting for the result of each write would end pipelining, and no measure of free space can
// foretell that another program is about to fill a disk. So the Outbox sends a change at once, names
// the writes on which the change depends, and the group refuses the change unless those have
// succeeded (router.SubmitOptions.After).
//
// # Sharing
//
// One list must not make every call wait behind a large copy. So a write waits for room before it
// gets its place (Reserve), and the room is what the cluster has recently taken in under half a second.
// A program that makes one small change after the other also gets turns in which the streams wait
// (turns.go).
//
// # Concurrency
//
// Outbox.mu guards the list and all stages. It is never held while blocking, or around a call that
// takes a lock of the router. It may be held around the locks of a lease.Holder, a batch.Queue and
// a losses.Ledger, and around Write.Delivered. The package starts goroutines and blocks only through
// Config.Scheduler, so a simulator can run it.
//
// If a context is an index.Scope, a method blocks only inside the scope's Wait.
//
// # Invariants
//
//	OX1  Entries take effect in the order of the list, and a direct operation after the entries that
//	     precede its call. Only data that no program can see may go ahead: bytes in chunks, and the
//	     contents of a file that has no name yet. Whichever groups crash, what survives is a prefix.
//	OX2  If a buffered write fails, no write to the file that has followed it into the list takes
//	     effect, except for mapped pages. Package vfs keeps the program from going on behind the
//	     write afterwards (Gap).
//	OX3  If a buffered write fails, no later change of its job takes effect until the job has had
//	     its error, and neither does a removal by any job. See WriteBack for the steps of other processes.
//	OX4  A write keeps its claims until it is delivered, and its note in the losses.Ledger until it
//	     is durable.
//	OX5  The data ahead of a new entry takes at most about half a second at the recent rate, or is a
//	     single write.
//	OX6  A queued step takes effect with the outcome that WriteBack.Queue has returned, or else the
//	     mount dies or is fenced.
//	OX7  Once the oldest queued step has waited for half of batch.MaxLag, a further step waits,
//	     unless it completes a new file that is already queued. Otherwise tar could outrun the
//	     cluster, and its files would appear in history long after their calls had returned.
package outbox
