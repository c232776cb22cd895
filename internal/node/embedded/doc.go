// Package embedded runs a node within another program, for package replicated. It is an ordinary node
// without a mount, so it has the same data directory and control socket, and joins the same clusters.
//
// # Invariants
//
//	EM1  The same Config works for every start: it creates a directory or restarts the node in it. A
//	     Config that contradicts the directory is rejected, and changes nothing.
//	EM2  A restart does not wait for other nodes.
//	EM3  A node changes no setting of the process, and several can run in one.
package embedded
