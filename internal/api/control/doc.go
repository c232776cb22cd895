// Package control implements the administration protocol of a running node. A client connects to a
// Unix socket in the data directory, sends one Command and receives one reply; see package rpc. File
// modes and the peer's user ID are the only authentication. The package also manages the lock file of
// the data directory (Lock, Holder).
//
// # Guarantees
//
//   - A message longer than MaxRequest or MaxResponse is rejected without being read.
//   - Invalid input only yields an error.
//   - A client that stalls is dropped after Timeout and blocks no other client.
//   - Only the owner of the data directory and root can connect.
package control
