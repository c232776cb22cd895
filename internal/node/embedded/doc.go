// Package embedded runs a node within another program, for package replicated. It is an ordinary node
// without a mount, so it has the same data directory and control socket, and joins the same clusters.
//
// # Guarantees
//
//   - A Config that restarts a node never founds a cluster that can have peers, whatever has become
//     of its directory, while another of its nodes has one. A Config that contradicts the directory is
//     rejected, and changes nothing.
//   - A restart does not wait for other nodes, once most of Config.Peers have joined.
//   - A node changes no setting of the process, and several can run in one.
package embedded
