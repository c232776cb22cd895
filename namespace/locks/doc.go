// Package locks is the part of the namespace's state machine that replicates fcntl(2), flock(2) and
// open file description (OFD) locks. All nodes see the same locks, and can release the locks of a
// node that has failed. The package reads no inode: a lock is on a number, and the file need not exist.
//
// Waiting requests are replicated too. The operation that releases a lock grants it to the waiters
// in FIFO order, and deadlock detection finds cycles that span nodes. Invariant T7 of package
// namespace states what holds after each operation.
//
// An incarnation is one start of a node or a client. Owners include the incarnation, so a
// ReleaseNode that arrives late cannot release the locks that a node has taken since its restart. A
// gateway is the node through which a mount without a replica reaches the namespace.
//
// # Rows
//
// The rows are unversioned, so locks have no history. The notation is that of package namespace.
//
//	'y' inode        locks: list of held locks, each with flags (1 exclusive, 2 flock,
//	                 4 deadlock detection), owner (node, incarnation, ID), start, length-1
//	                 and PID; then list of waiters, each with the same fields and a ticket
//	'z' node(4) incarnation(4) owner(8) inode
//	                 wait record for deadlock detection; the value is empty
package locks
