// Package cluster holds end-to-end tests of local clusters with real processes and mounts, driven
// through the dfs command line. The tests use the binary in DFS_BINARY, or build one.
//
// # Guarantees (of the tests)
//
//   - A test leaves no process or mount behind, however it ends.
//   - A test never sleeps for a fixed time. It waits for a condition, with a deadline.
package cluster
