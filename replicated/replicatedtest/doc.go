// Package replicatedtest runs a cluster of embedded nodes in one process, for tests and examples. The
// nodes are real: they have logs on disk, and talk to each other with TLS over the loopback interface.
//
// # Guarantees
//
//   - A cluster is returned only when all of its nodes vote, so any minority can then be stopped.
//   - A node that is restarted keeps its ID, its address and its data.
package replicatedtest
