// Package caller gives a program on a machine without a node its sessions (package session). The program
// is a client like a mount, with a data directory and a token (package dial), but its grant names objects.
//
// A session is one connection to one node, which confines it (object.Confine). It ends if that node is
// silent or loses its quorum, and the next one goes to another node. The stream's record of each sender
// keeps the updates that the program then repeats from being appended twice. Each node tells the
// program the addresses of all, so it finds the cluster even after every node has been replaced.
//
// # Invariants
//
//	CA1  The operations of a session follow all that the earlier sessions have completed or read, as
//	     if they had been on one node.
package caller
