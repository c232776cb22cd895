// Package sst implements the shared state table (SST) of one view, after Derecho (Jha et al., TOCS
// 2019). The table has one row of 8-byte words per member. Every member holds a full copy, writes
// only its own row, and pushes that row to the same offset in its peers' copies. Within a view,
// members coordinate by reading these rows instead of exchanging requests and replies.
//
// The row of member m in a view of n members, lowest address first:
//
//	Tail             total bytes that m has published in its ring
//	Sent             slots that m has used, for messages or nulls
//	Received[n]      slots that m has received from each member
//	Forwarded[n]     slots of each member for which m has relayed its share of the data
//	Delivered        position up to which m has delivered and logged
//	Persisted        sequence number of the last message that is durable at m
//	Frontier         m's promise that its messages past Sent have later timestamps
//	WantPersisted    sequence number that m wants all members to persist
//	WantFrontier     timestamp that m wants every Frontier to reach
//	WantDelivered    position up to which m wants delivery without delay
//	Echo[n]          latest Heartbeat that m has seen from each member
//	DiskFull         odd while m has no disk space for new data
//	CatchUpBytes     log bytes that m has served to nodes that are catching up
//	Wedged           1 once m has stopped sending and receiving in this view
//	WantEcho         Heartbeat that m wants echoed immediately
//	Heartbeat        increases while m is running
//	(zero padding to a multiple of 8 words, so that rows do not share cache lines)
//
// # Memory ordering
//
// A push stores the words of a row atomically in ascending address order (fabric, F2), after any
// ring bytes written earlier (F1). A snapshot loads them in descending order. Even if it overlaps
// one or more pushes, the lower of two words is therefore at least as fresh as the higher: the
// higher word was loaded first, and the push that stored it had already stored the lower one. A
// word thus guards everything below it, and the columns are ordered to exploit this:
//
//	ring bytes < Tail < Sent      a slot below Sent without a record below Tail is a null
//	relayed bytes < Forwarded     covers only the bytes that m itself relayed
//	Sent < Frontier               Sent counts every message sent before the promise
//	Delivered < Persisted         a durable message has been delivered
//	Received, Frontier < Wedged   these words are final once m has wedged
//	Echo < Wedged                 a wedged member echoes no further heartbeat in the view
//	everything < Heartbeat        a row is at least as fresh as its heartbeat
//
// # Usage
//
// The caller provides the memory and does the pushing. After a step, if the table is Dirty, it
// writes Row at RowOffset to every peer for which DirtyFor is true, and calls Pushed. SetQuiet does
// not mark the table dirty; such updates piggyback on the next push, so the caller must also push
// at every heartbeat. One goroutine owns a Table and its Snapshots. Only the fabric writes
// concurrently, and only to peers' rows.
//
// # Invariants
//
//	S1  Each word has a single writer, the owner of its row. Only the local row has setters.
//	S2  A word never decreases within a view. A setter panics rather than decrease one.
//	S3  In a snapshot, the lower of two words of a row is at least as fresh as the higher, and every
//	    guarded word is below its guard.
//	S4  A step works from one snapshot. No decision reads a peer's word twice from shared memory.
//	S5  A table's memory belongs to one view. The next view has its own, so a late write from the
//	    old view cannot reach it.
//	S6  Peers' rows are untrusted input. A row that violates S2 or a bound is rejected with
//	    errs.Corrupt, and the snapshot keeps its last valid contents permanently. Callers never see
//	    a rejected value.
package sst
